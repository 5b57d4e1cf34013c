import { useQuery } from "@tanstack/react-query";
import { api, call } from "../api/client";
import { Loaded, NodeLink, Panel, Status, Time } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { Reason } from "../components/Reason";

export function Probes({ group }: { group: string }) {
  const query = useQuery({
    queryKey: ["probes", group],
    queryFn: () => call(api.GET("/v1/groups/{group}/probes", { params: { path: { group } } })),
  });
  return (
    <Panel title="Probes">
      <Loaded query={query}>
        {({ results = [] }) => (
          <DataTable
            name="Probe results"
            rows={[...results].sort((a, b) => Number(b.result === "failing") - Number(a.result === "failing"))}
            rowKey={(r) => `${r.resource} ${r.probe} ${r.node}`}
            empty="No probe results. A probe that cannot run is reported in its agent's log."
            columns={{
              Result: (r) => <Status of={r.result} />,
              Resource: (r) => <span className="nowrap">{r.resource}</span>,
              Probe: (r) => <span className="nowrap">{r.probe}</span>,
              From: (r) => <NodeLink id={r.node} />,
              Latency: (r) => <span className="nowrap">{(parseFloat(r.latency ?? "0") * 1000).toFixed(1)} ms</span>,
              Time: (r) => <Time at={r.at} />,
              Message: (r) => <Reason text={r.message} />,
            }}
          />
        )}
      </Loaded>
    </Panel>
  );
}
