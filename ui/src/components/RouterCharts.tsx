import { Title } from "@mantine/core";
import { Chart, type Line } from "./Chart";

const routerSignals = [
  { signal: "router.requests", name: "Requests", unit: "per_second" },
  { signal: "router.errors", name: "Errors", unit: "per_second", failures: true },
  { signal: "router.latency", name: "Latency (p95)", unit: "seconds" },
  { signal: "router.unanswered", name: "Unanswered requests", unit: "per_second", rare: true, failures: true },
  { signal: "router.stalled", name: "Stalled requests", unit: "count", rare: true, failures: true },
  { signal: "router.4xx", name: "4xx responses", unit: "per_second", rare: true },
];

interface Props {
  lines: (signal: string) => Line[];
  range: [number, number];
  hideLatest?: boolean;
}

/** Requests, errors and latency, as the routers measure them. Rare outcomes are shown only if they occur. */
export function RouterCharts({ lines, range, hideLatest }: Props) {
  const shown = routerSignals.filter(({ signal, rare }) => !rare || lines(signal).some((l) => l.values.some(Boolean)));
  return (
    <div className="tiles">
      {shown.map(({ signal, name, unit, failures }) => (
        <div key={signal}>
          <Title order={3}>{name}</Title>
          <Chart
            name={`${name} over time`}
            height={110}
            unit={unit}
            range={range}
            hideLatest={hideLatest}
            lines={lines(signal).map((line) => ({ ...line, failures }))}
          />
        </div>
      ))}
    </div>
  );
}
