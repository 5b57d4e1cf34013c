import type { Message } from "../api/client";
import { label } from "../format";
import { Status } from "./basics";
import { DataTable } from "./DataTable";

const names: Record<string, string> = {
  errors: "Failed requests",
  unanswered: "Unanswered requests",
  latency: "Request latency",
  "4xx": "4xx responses",
};

/** The results of an operation's canary analysis. */
export function CanaryChecks({ checks = [] }: { checks?: Message<"CanaryCheck">[] }) {
  if (checks.length === 0) return null;
  return (
    <DataTable
      name="Checks"
      compact
      rows={checks.toSorted((a, b) => Number(b.result === "fail") - Number(a.result === "fail"))}
      filter={false}
      rowKey={(check) => check.name ?? ""}
      empty=""
      columns={{
        Check: (check) => names[check.name ?? ""] ?? label(check.name),
        Result: (check) => <Status of={check.result} />,
        New: (check) => check.canary,
        Old: (check) => check.baseline,
      }}
    />
  );
}
