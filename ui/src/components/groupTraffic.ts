import type { Message } from "../api/client";
import { seconds } from "../format";
import { toLine, type Line } from "./Chart";

/** Adds up the rates of all instances. Percentiles cannot be added, so the latency is the highest one. */
export function groupTraffic(series: Message<"HistorySeries">[], signal: string, now: number): Line {
  const own = series.filter((s) => s.signal === signal);
  const latency = signal === "router.latency";
  const points = new Map<number, number>();
  for (const { times = [], values = [] } of own)
    times.forEach((time, i) => {
      const [before, value] = [points.get(time) ?? 0, values[i] ?? 0];
      points.set(time, latency ? Math.max(before, value) : before + value);
    });
  const times = [...points.keys()].sort((a, b) => a - b);
  const step = own[0]?.step;
  const line = toLine({ times, values: times.map((time) => points.get(time) ?? 0), step });
  // After the traffic has ended, the legend must not show its last value as the latest.
  if (now - (times.at(-1) ?? now) > seconds(step) + 10) {
    line.times.push(now);
    line.values.push(null);
  }
  return { ...line, name: latency ? "Slowest instance" : "All instances" };
}
