import { useQuery } from "@tanstack/react-query";
import { api, call, type Message } from "../api/client";
import { signalName } from "../signals";
import { Loaded, Notice, Panel, Status } from "./basics";
import { DataTable } from "./DataTable";

/** The node score from which placement avoids a node. */
export const riskyNode = 20;

const order = ["missing", "watched", "not_watched"];

function WatchedTable({ rows }: { rows?: Message<"WatchedSeries">[] }) {
  return (
    <DataTable
      name="Series list"
      compact
      perPage={10}
      rows={rows?.toSorted((a, b) => order.indexOf(a.state ?? "") - order.indexOf(b.state ?? ""))}
      rowKey={(w) => w.series}
      empty="The agent has not reported what it watches."
      columns={{ Series: (w) => w.series, Status: (w) => <Status of={w.state} />, Detail: (w) => w.detail }}
    />
  );
}

/** What a resource's Failure Score does and does not cover. */
export function ResourceWatched({ id }: { id: string }) {
  const query = useQuery({
    queryKey: ["resource", id],
    queryFn: () => call(api.GET("/v1/resources/{id}", { params: { path: { id } } })),
  });
  return (
    <Panel title="Watched series">
      <Loaded query={query}>{({ watched }) => <WatchedTable rows={watched} />}</Loaded>
    </Panel>
  );
}

/** The reasons for a node's score, and what it covers. */
export function NodeWatched({ risk, watched }: { risk?: Message<"NodeRisk">; watched?: Message<"WatchedSeries">[] }) {
  return (
    <Panel title={`Node score: ${risk ? (risk.percent ?? 0) : "unknown"}`}>
      {risk?.why?.map(({ signal, percent = 0, reason }) => (
        <Notice
          key={signal}
          tone={percent >= riskyNode ? "warn" : "plain"}
          title={`${signalName(signal)}: +${percent}`}
        >
          {reason}
        </Notice>
      ))}
      <WatchedTable rows={watched} />
    </Panel>
  );
}
