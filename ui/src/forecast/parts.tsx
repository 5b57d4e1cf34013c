import type { Message } from "../api/client";
import { NodeLink, Status } from "../components/basics";
import { duration, minute, unix } from "../format";
import { around } from "./estimates";

export type Forecast = Message<"SeriesForecast">;

export const forecastKey = (f: Forecast) => [f.group, f.server, f.node, f.resource, f.series].join("/");

export const Owner = ({ of }: { of: Forecast }) =>
  !of.node ? (
    ownerOf(of)
  ) : (
    <>
      {of.resource ? `${of.resource} on` : "Node"} <NodeLink id={of.node} />
    </>
  );

export function ownerOf(f: Forecast) {
  if (f.node) return f.resource ? `${f.resource} on ${f.node}` : `Node ${f.node}`;
  if (f.server) return `Server ${f.server}`;
  return f.group ? `Group ${f.group}` : "Cluster";
}

export const intervalName = (f: Forecast) => (f.source === "demand" ? "Capacity ±10%" : "80% interval");

export const percent = (part: number, whole: number) => `${Math.round((100 * part) / whole)}%`;

export const percentUsed = ({ value = 0, limit = 1 }: Forecast) => percent(value, limit);

export const historyOf = (f: Forecast) => unix(f.at) - unix(f.history_since);

export const isDate = (f: Forecast) => f.source === "date";

/** A series without a horizon has too little history for a forecast. */
const isTooNew = (f: Forecast) => f.status === "steady" && !f.horizon_seconds;

/** The summary of a list in which nothing runs out. */
export const allClear = (forecasts: Forecast[]) =>
  forecasts.every((f) => isDate(f) || isTooNew(f))
    ? "No series has enough history for a long-term forecast yet"
    : "Nothing is likely to run out";

const expired = (f: Forecast, now: number) => unix(f.expected) < now;

/** Here and below, now is in Unix seconds. */
export function ForecastStatus({ of: f, now }: { of: Forecast; now: number }) {
  if (isDate(f)) return <Status of={expired(f, now) ? "expired" : f.status === "steady" ? "valid" : "expiring"} />;
  return <Status of={isTooNew(f) ? "too new" : f.status} />;
}

/** When a series reaches its limit, always with the probability. A certificate's date is exact. */
export function outlook(f: Forecast, now: number): string | undefined {
  if (!f.expected) return undefined;
  const at = unix(f.expected);
  if (isDate(f))
    return expired(f, now)
      ? `Expired at ${minute(f.expected)}`
      : `Expires in ${duration(at - now)} (${minute(f.expected)})`;
  const width = unix(f.latest) - unix(f.earliest) || 0;
  return `${percent(f.confidence ?? 0, 1)} likely to reach its limit, ${around(at, width, now)}`;
}
