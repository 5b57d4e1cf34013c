import { Button, Stack, Text } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { api, call, type Message } from "../api/client";
import { Fact, Hint, Loaded, Page, Panel, Status, Time, To, useParam } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { download } from "../download";
import { clock, duration, label, unix } from "../format";
import { Entries } from "./Entries";
import { IncidentChart } from "./IncidentChart";

type Incident = Message<"Incident">;

const lasted = ({ began, ended }: Incident) => ended && duration(unix(ended) - unix(began));

const fileName = ({ group, began = "" }: Incident) => `${group}-incident-${began.slice(0, 19).replaceAll(":", "")}Z.md`;

export default function IncidentPage({ id }: { id: string }) {
  const [at] = useParam("at");
  const query = useQuery({
    queryKey: ["incident", id, at],
    queryFn: () =>
      call(api.GET("/v1/groups/{group}/incident", { params: { path: { group: id }, query: { at: at || undefined } } })),
    refetchInterval: 5000,
  });
  const { incident, incidents = [], markdown = "" } = query.data ?? {};
  return (
    <Page
      title={`Incident of ${id}`}
      badges={incident && <Status of={incident.ended ? "resolved" : "ongoing"} />}
      actions={
        <>
          <To href={`/groups/${id}`}>Open the group</To>
          {incident && (
            <Button size="xs" variant="default" onClick={() => download(fileName(incident), [markdown])}>
              Download Markdown
            </Button>
          )}
        </>
      }
    >
      <Loaded query={query}>
        {() => (
          <div className="columns">
            {incident ? (
              <Stack>
                <Summary incident={incident} />
                <IncidentChart incident={incident} />
                <Panel title="Timeline">
                  <Entries entries={incident.entries} />
                </Panel>
              </Stack>
            ) : (
              <Hint>{at ? "No known incident began by this time." : "No incident of this group is known."}</Hint>
            )}
            {incidents.length > 0 && (
              <Others incidents={incidents.filter((other) => other.began !== incident?.began)} />
            )}
          </div>
        )}
      </Loaded>
    </Page>
  );
}

function Summary({ incident }: { incident: Incident }) {
  const { began, ended, cause, impact, data_loss: loss, data_loss_detail: lossDetail, gaps } = incident;
  return (
    <Panel title="Summary">
      <dl className="facts">
        <Fact name="Cause">{cause && <b>{cause}</b>}</Fact>
        <Fact name="Impact">{impact}</Fact>
        <Fact name="Data loss">
          {loss && (
            <>
              <span className={loss === "possible" ? "failures" : undefined}>{label(loss)}</span>
              {lossDetail && `: ${lossDetail}`}
            </>
          )}
        </Fact>
        <Fact name="Period">
          {ended ? (
            <>
              <Time at={began} /> to <Time at={ended} /> ({lasted(incident)})
            </>
          ) : (
            <>
              Since <Time at={began} />
            </>
          )}
        </Fact>
        <Fact name="Gaps">{gaps}</Fact>
      </dl>
    </Panel>
  );
}

function Others({ incidents }: { incidents: Incident[] }) {
  return (
    <Panel title="Other incidents">
      <div className="plain-list">
        <DataTable
          name="Incident list"
          perPage={10}
          rows={incidents}
          rowKey={(other) => other.began}
          empty="No other incident is known."
          columns={{
            Incident: (other) => (
              <>
                <To href={`/groups/${other.group}/incident?at=${other.began}`}>{clock(other.began)}</To> ·{" "}
                {lasted(other) ?? "ongoing"}
                <Text>{other.cause}</Text>
              </>
            ),
          }}
        />
      </div>
    </Panel>
  );
}
