import { TextInput } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { api, call } from "../api/client";
import { GroupLink, Loaded, Page, Panel, Status, Time, To, useParam } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { Reason } from "../components/Reason";

export function Events() {
  const [group] = useParam("group");
  const [search, setSearch] = useParam("search");
  const query = useQuery({
    queryKey: ["events", group],
    queryFn: () => call(api.GET("/v1/events", { params: { query: { group, page_size: 500 } } })),
    refetchInterval: 30_000,
  });
  return (
    <Page title={group ? `Events of ${group}` : "Events"} actions={group && <To href="/events">Show all groups</To>}>
      <Panel
        title="Latest 500 events"
        actions={
          <TextInput
            size="xs"
            type="search"
            aria-label="Search events"
            placeholder="Actor, severity or text"
            value={search}
            onChange={(event) => setSearch(event.target.value)}
          />
        }
      >
        <Loaded query={query}>
          {({ events }) => (
            <DataTable
              name="Event list"
              compact
              filter={false}
              rowKey={(e) => `${e.index}.${e.seq}`}
              empty="No matching events."
              rows={events
                ?.filter((e) =>
                  [e.actor, e.severity, e.type, e.group, e.message]
                    .join(" ")
                    .toLowerCase()
                    .includes(search.toLowerCase()),
                )
                .reverse()}
              columns={{
                Time: (e) => <Time at={e.at} />,
                Severity: (e) => <Status of={e.severity} />,
                Actor: (e) => e.actor,
                Group: (e) => <GroupLink id={e.group} />,
                Type: (e) => e.type,
                Message: (e) => <Reason text={e.message} />,
              }}
            />
          )}
        </Loaded>
      </Panel>
    </Page>
  );
}
