/** Converts an API duration such as "1.5s" to seconds. */
export const seconds = (value?: string) => parseFloat(value ?? "0");

/** Converts an API timestamp to Unix seconds. */
export const unix = (value?: string) => Date.parse(value ?? "") / 1000;

const round = (value: number) =>
  value.toLocaleString("en", Math.abs(value) < 100 ? { maximumSignificantDigits: 2 } : { maximumFractionDigits: 0 });

export function duration(value: number): string {
  if (value < 1) return `${round(value * 1000)} ms`;
  if (value < 120) return `${round(value)} s`;
  if (value < 7200) return `${round(value / 60)} min`;
  return value < 172_800 ? `${round(value / 3600)} h` : `${round(value / 86_400)} days`;
}

export function quantity(value: number, unit?: string): string {
  switch (unit) {
    case "bytes": {
      const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), 4);
      return `${round(value / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
    }
    case "seconds":
      return duration(value);
    case "ratio":
      return `${round(value * 100)}%`;
    case "percent":
      return `${Math.round(value)}`;
    case "per_second":
      return `${round(value)}/s`;
    default:
      return round(value);
  }
}

const units: Record<string, number> = {
  ms: 0.001,
  min: 60,
  h: 3600,
  days: 86_400,
  KiB: 2 ** 10,
  MiB: 2 ** 20,
  GiB: 2 ** 30,
  TiB: 2 ** 40,
};

/** The reverse of `quantity`, for a text that starts with one. Addresses and versions are not quantities. */
export function parseQuantity(text: string): number | undefined {
  const [, digits, unit = ""] = /^(-?\d[\d,]*(?:\.\d+)?)(?:$|[%/]| (\w*))/.exec(text) ?? [];
  return digits ? Number(digits.replaceAll(",", "")) * (Object.hasOwn(units, unit) ? units[unit]! : 1) : undefined;
}

/** Formats a time in UTC, as the CLI does. The date is omitted for today. */
export function clock(value?: string | number): string {
  if (!value) return "";
  const text = new Date(value).toISOString();
  const today = text.startsWith(new Date().toISOString().slice(0, 10));
  return `${text.slice(today ? 11 : 0, 19).replace("T", " ")} UTC`;
}

/** Formats a time in UTC to the minute, with its date. */
export const minute = (value?: string) =>
  value ? `${new Date(value).toISOString().slice(0, 16).replace("T", " ")} UTC` : "";

/** Turns an alert's name such as "GroupDown" into words. */
export const alertName = (name = "") => name.replace(/(?<=.)[A-Z](?=[a-z])/g, (letter) => ` ${letter.toLowerCase()}`);

/** Turns an API name such as "awaiting_approval" into a label. */
export const label = (name = "") => name.charAt(0).toUpperCase() + name.slice(1).replaceAll("_", " ");
