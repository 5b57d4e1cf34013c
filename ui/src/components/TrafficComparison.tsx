import type { Message } from "../api/client";
import { quantity, seconds } from "../format";
import { Hint } from "./basics";
import { toLine } from "./Chart";
import { DataTable } from "./DataTable";
import { RouterCharts } from "./RouterCharts";

interface Props {
  operation: Message<"Operation">;
  /** The role of each compared resource. */
  roles: Map<string | undefined, string>;
  series: Message<"HistorySeries">[];
  range: [number, number];
}

/** What the clients of each resource of an operation got, over time. Averages stand in for missing canary checks. */
export function TrafficComparison({ operation, roles, series, range }: Props) {
  const sides = [...roles].filter(([id]) => id).map(([id, role]) => ({ id, name: `${id} (${role})` }));
  const find = (id: string | undefined, signal: string): Message<"HistorySeries"> =>
    series.find((s) => s.resource === id && s.signal === signal) ?? {};
  const mean = (id: string | undefined, signal: string) => {
    const { times = [], values = [], step } = find(id, signal);
    const shown = times.flatMap((time, i) =>
      time + seconds(step) > range[0] && time <= range[1] ? [values[i] ?? 0] : [],
    );
    return shown.reduce((sum, value) => sum + value, 0) / (shown.length || 1);
  };
  const rows = sides.map(({ id, name }) => ({
    name,
    requests: mean(id, "router.requests"),
    errors: mean(id, "router.errors"),
    latency: mean(id, "router.latency"),
  }));
  if (!rows.some((row) => row.requests)) return <Hint>The routers reported no requests in this period.</Hint>;
  return (
    <>
      {!operation.checks && (
        <DataTable
          name="Average traffic"
          compact
          rows={rows}
          rowKey={(row) => row.name}
          empty=""
          columns={{
            Instance: (row) => row.name,
            "Mean requests": (row) => (row.requests ? quantity(row.requests, "per_second") : "None"),
            Errors: (row) =>
              row.requests > 0 && (
                <span className={row.errors ? "failures" : undefined}>
                  {quantity(row.errors / row.requests, "ratio")}
                </span>
              ),
            "Latency (p95)": (row) => row.latency > 0 && quantity(row.latency, "seconds"),
          }}
        />
      )}
      <RouterCharts
        hideLatest={!!operation.ended_at}
        range={range}
        lines={(signal) => sides.map(({ id, name }, i) => ({ ...toLine(find(id, signal)), name, dashed: i === 0 }))}
      />
    </>
  );
}
