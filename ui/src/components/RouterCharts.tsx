import { Title } from "@mantine/core";
import { Chart, type Line } from "./Chart";

const routerSignals = [
  { signal: "router.requests", name: "Requests", unit: "per_second" },
  { signal: "router.errors", name: "Errors", unit: "per_second" },
  { signal: "router.latency", name: "Latency (p95)", unit: "seconds" },
];

/** Requests, errors and latency, as the routers measure them. */
export function RouterCharts({ lines, range }: { lines: (signal: string) => Line[]; range: [number, number] }) {
  return (
    <div className="tiles">
      {routerSignals.map(({ signal, name, unit }) => (
        <div key={signal}>
          <Title order={3}>{name}</Title>
          <Chart name={`${name} over time`} height={130} unit={unit} range={range} lines={lines(signal)} />
        </div>
      ))}
    </div>
  );
}
