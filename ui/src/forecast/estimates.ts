// Estimated times, rounded as in the server's sentences (internal/problem).
import { minute } from "../format";

const [hour, day] = [3600, 86_400];

const grains = [
  { below: 15, grain: 1 },
  { below: 90, grain: 5 },
  { below: 20 * 60, grain: 60 },
  { below: 90 * 60, grain: 300 },
  { below: 48 * hour, grain: hour },
];

const roundTo = (value: number, grain: number) => Math.round(value / grain) * grain;

/** Formats an estimated number of seconds, to about a tenth of it. */
export function roughly(seconds: number): string {
  const value = roundTo(seconds, grains.find(({ below }) => seconds < below)?.grain ?? day);
  if (value < 90) return `${value} s`;
  if (value < 90 * 60) return `${Math.round(value / 60)} min`;
  return value < 48 * hour ? `${Math.round(value / hour)} h` : `${Math.round(value / day)} days`;
}

export const inAbout = (seconds: number) => (seconds < 1 ? "now" : `in about ${roughly(seconds)}`);

/** Formats a forecast date as precisely as the width of its interval and its distance allow. Times are Unix seconds. */
export function around(at: number, width: number, now: number): string {
  const doubt = Math.max(width, (at - now) / 10);
  const iso = (time: number) => new Date(time * 1000).toISOString();
  return `around ${doubt < day ? minute(iso(roundTo(at, doubt < hour ? 60 : hour))) : iso(at).slice(0, 10)}`;
}
