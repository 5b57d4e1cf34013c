import { Button, Group, TextInput } from "@mantine/core";
import { useMutation, useQuery } from "@tanstack/react-query";
import { api, call } from "../api/client";
import { Loaded, Notice, Panel, Time, useParam } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { download } from "../download";

const fetchPage = (query: { newest_first?: boolean; page_token?: string }) =>
  call(api.GET("/v1/audit", { params: { query: { page_size: 500, ...query } } }));

async function exportLog() {
  const lines: string[] = [];
  let page_token: string | undefined;
  do {
    const page = await fetchPage({ page_token });
    for (const record of page.records ?? []) lines.push(`${JSON.stringify(record)}\n`);
    page_token = page.next_page_token;
  } while (page_token);
  download("audit.jsonl", lines);
}

export function Audit() {
  const [search, setSearch] = useParam("search");
  const query = useQuery({
    queryKey: ["audit"],
    queryFn: () => fetchPage({ newest_first: true }),
    refetchInterval: 10_000,
  });
  const exporting = useMutation({ mutationFn: exportLog });
  return (
    <Panel
      title="Audit log"
      actions={
        <Group gap="xs">
          <TextInput
            size="xs"
            type="search"
            aria-label="Search the audit log"
            placeholder="Search the latest 500"
            value={search}
            onChange={(event) => setSearch(event.target.value)}
          />
          <Button size="xs" variant="default" loading={exporting.isPending} onClick={() => exporting.mutate()}>
            Export
          </Button>
        </Group>
      }
    >
      {exporting.error && <Notice tone="bad">{exporting.error.message}</Notice>}
      {query.data?.unreachable && (
        <Notice tone="warn">The latest records of {query.data.unreachable.join(", ")} could not be read.</Notice>
      )}
      <Loaded query={query}>
        {({ records }) => (
          <DataTable
            name="Audit records"
            filter={false}
            rows={records?.filter((r) => Object.values(r).join(" ").toLowerCase().includes(search.toLowerCase()))}
            rowKey={(r) => `${r.at} ${r.id}`}
            empty="No matching records."
            columns={{
              Time: (r) => <Time at={r.at} />,
              Actor: (r) => r.actor,
              Action: (r) => r.action,
              Target: (r) => r.target,
              Result: (r) => r.result,
              Details: (r) =>
                [r.message, r.reason && `reason: ${r.reason}`, r.approver && `approved by ${r.approver}`]
                  .filter(Boolean)
                  .join("; "),
            }}
          />
        )}
      </Loaded>
    </Panel>
  );
}
