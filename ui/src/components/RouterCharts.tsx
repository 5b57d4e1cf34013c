import { Title } from "@mantine/core";
import { Chart, type Line } from "./Chart";

const routerSignals = [
  { signal: "router.requests", name: "Requests", unit: "per_second" },
  { signal: "router.errors", name: "Errors", unit: "per_second" },
  { signal: "router.latency", name: "Latency (p95)", unit: "seconds" },
  { signal: "router.unanswered", name: "Unanswered requests", unit: "per_second", rare: true },
  { signal: "router.stalled", name: "Stalled requests", unit: "count", rare: true },
  { signal: "router.4xx", name: "4xx responses", unit: "per_second", rare: true },
];

/** Requests, errors and latency, as the routers measure them. Rare outcomes are shown only if they occur. */
export function RouterCharts({ lines, range }: { lines: (signal: string) => Line[]; range: [number, number] }) {
  const shown = routerSignals.filter(({ signal, rare }) => !rare || lines(signal).some((l) => l.values.some(Boolean)));
  return (
    <div className="tiles">
      {shown.map(({ signal, name, unit }) => (
        <div key={signal}>
          <Title order={3}>{name}</Title>
          <Chart name={`${name} over time`} height={130} unit={unit} range={range} lines={lines(signal)} />
        </div>
      ))}
    </div>
  );
}
