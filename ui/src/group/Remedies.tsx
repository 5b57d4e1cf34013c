import type { Message } from "../api/client";
import { Panel, Status, Time, To } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { signalName } from "../signals";

const names: Record<string, string> = { command: "Command", "new-process": "New process", move: "Move" };

/** Whether each recent remedy removed its risk, newest first. */
export function Remedies({ group }: { group: Message<"Group"> }) {
  if (!group.remedies?.length && !group.spec?.remedies?.length) return null;
  return (
    <Panel title="Remedies">
      <DataTable
        name="Remedy attempts"
        rows={group.remedies?.toReversed() ?? []}
        rowKey={(r) => r.operation}
        empty="No remedy has been tried yet."
        columns={{
          Signal: (r) => <span title={r.signal}>{signalName(r.signal)}</span>,
          Remedy: (r) => <To href={`/operations/${r.operation}`}>{names[r.remedy ?? ""] ?? r.remedy}</To>,
          Result: (r) => <Status of={r.result} />,
          Tried: (r) => <Time at={r.at} />,
          Detail: (r) => `${r.reason ?? ""}${r.outdated ? " (before a spec change)" : ""}`,
        }}
      />
    </Panel>
  );
}
