import { Checkbox, Text } from "@mantine/core";
import { useState } from "react";
import type { Message } from "../api/client";
import { useOperations } from "../api/queries";
import { GroupLink, Loaded, NodeLink, Page, Panel, Status, Time, To } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { instancesUpdated } from "../components/RolloutProgress";
import { isRoutineDrill, operationName } from "../operations";

export const OperationLink = ({ operation }: { operation: Message<"Operation"> }) => (
  <To href={`/operations/${operation.id}`}>{operationName(operation)}</To>
);

export function OperationTable({ operations = [], empty }: { operations?: Message<"Operation">[]; empty: string }) {
  const [withDrills, setWithDrills] = useState(false);
  const drills = operations.filter(isRoutineDrill).length;
  return (
    <>
      {drills > 0 && (
        <Checkbox
          size="xs"
          label={`Show passed drills (${drills})`}
          checked={withDrills}
          onChange={(event) => setWithDrills(event.target.checked)}
        />
      )}
      <DataTable
        name="Operation list"
        compact
        rows={operations.filter((op) => withDrills || !isRoutineDrill(op))}
        rowKey={(op) => op.id}
        empty={empty}
        columns={{
          Operation: {
            value: (op) => `${operationName(op)} ${op.rollout?.artifact ?? ""}`,
            cell: (op) => (
              <>
                <OperationLink operation={op} />
                {op.rollout?.artifact && (
                  <Text size="xs" c="dimmed" style={{ overflowWrap: "anywhere" }}>
                    {op.rollout.artifact}
                  </Text>
                )}
              </>
            ),
          },
          Group: (op) => <GroupLink id={op.group} />,
          State: (op) => (
            <>
              <Status of={op.state} /> {op.state === "running" && op.step}
            </>
          ),
          Resources: (op) =>
            op.progress ? instancesUpdated(op.progress) : [op.source, op.destination].filter(Boolean).join(" → "),
          "To node": (op) => <NodeLink id={op.node} />,
          "Requested by": (op) => op.requested_by,
          Started: (op) => <Time at={op.created_at} />,
        }}
      />
    </>
  );
}

export function Operations() {
  const query = useOperations({});
  return (
    <Page title="Operations">
      <Panel title="Recent operations">
        <Loaded query={query}>
          {(all) => (
            <OperationTable operations={all} empty="No operations yet. Starts, moves and restarts appear here." />
          )}
        </Loaded>
      </Panel>
    </Page>
  );
}

export function Rollouts() {
  const query = useOperations({});
  return (
    <Page title="Rollouts">
      <Panel title="Recent rollouts">
        <Loaded query={query}>
          {(all) => (
            <OperationTable
              operations={all.filter((op) => op.rollout)}
              empty="No recent rollouts. To release a new version behind a canary, open a service group and choose Rollout."
            />
          )}
        </Loaded>
      </Panel>
    </Page>
  );
}
