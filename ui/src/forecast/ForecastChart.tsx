import { Chart, type Line } from "../components/Chart";
import { quantity, unix } from "../format";
import { intervalName, ownerOf, type Forecast } from "./parts";

/** Returns one value per interval of the chart, and null where there were no samples. */
function measured(name: string, { chart = {}, at }: Forecast, values: number[] = []): Line {
  const { steps = [], step_seconds = 0 } = chart;
  const line: Line = { name, times: [], values: [] };
  steps.forEach((step, i) => {
    const time = Math.min(unix(chart.start) + (step + 0.5) * step_seconds, unix(at));
    if (step - (steps[i - 1] ?? step) > 1) {
      line.times.push(time - step_seconds / 2);
      line.values.push(null);
    }
    line.times.push(time);
    line.values.push(values[i] ?? null);
  });
  return line;
}

/** The history of a series, its limit, and the interval in which it will reach the limit, if that is wide. */
export function ForecastChart({ forecast: f }: { forecast: Forecast }) {
  const { limit = 0, value = 0, period_seconds, unit } = f;
  const now = unix(f.at);
  const from = Math.min(unix(f.chart?.start), now - 300);
  const highs = measured("Highest", f, f.chart?.highs);
  const lines = [highs, measured("Lowest", f, f.chart?.lows)];
  let until = now;
  let interval;
  if (f.status === "running_out" && unix(f.expected) > now) {
    const [earliest, expected, latest] = [unix(f.earliest), unix(f.expected), unix(f.latest)];
    // A distant upper bound would squeeze the history into a corner.
    until = Math.min(latest, now + 1.5 * (expected - now));
    if (latest - earliest > (expected - now) / 2) interval = { name: intervalName(f), from: earliest, until: latest };
    const lastCycle = highs.values.filter((_, i) => period_seconds && (highs.times[i] ?? 0) > now - period_seconds);
    const start = Math.min(Math.max(value, ...lastCycle.map((high) => high ?? value)), limit);
    const name = period_seconds ? "Forecast peak" : "Forecast";
    lines.push({ name, dashed: true, times: [now, expected], values: [start, limit] });
  }
  return (
    <Chart
      name={`${f.series} of ${ownerOf(f)} over time`}
      height={170}
      hideLatest
      unit={unit}
      range={[from, until]}
      lines={lines}
      levels={[{ name: `Limit ${quantity(limit, unit)}`, value: limit }]}
      interval={interval}
    />
  );
}
