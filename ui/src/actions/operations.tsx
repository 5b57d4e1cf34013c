import { Group, Text } from "@mantine/core";
import { api, call, type Message } from "../api/client";
import { useOperation } from "../api/queries";
import { Loaded } from "../components/basics";
import { Plan } from "../components/Plan";
import { Action, Confirm } from "./Action";

/** The actions that apply to an operation in its current state. */
export function OperationActions({ operation }: { operation: Message<"Operation"> }) {
  const { id = "", state, step = "", rollout, progress } = operation;
  const params = { path: { id } };
  const subject = `${operation.kind} of ${operation.group}`;
  const proposed = state === "awaiting_approval";
  const reversible = state === "running" && !operation.no_return;
  const paused = step.startsWith("pause") || progress?.paused;
  return (
    // The key closes an open dialog if another operation takes this one's place.
    <Group gap="xs" key={id}>
      {(proposed || (rollout && reversible && (paused || /^(window|gate)/.test(step)))) && (
        <Action name={proposed ? "Approve" : "Continue rollout"} subject={subject} role="approver" primary>
          <Approve id={id} />
        </Action>
      )}
      {rollout && reversible && (progress ? !paused : /^(ramp|window|gate)/.test(step)) && (
        <Action name="Pause rollout" subject={subject}>
          <Confirm run={(body) => call(api.POST("/v1/operations/{id}:pause", { params, body }))}>
            <Text>The rollout stops at its current or next traffic step until an approver continues it.</Text>
          </Confirm>
        </Action>
      )}
      {(proposed || (reversible && !progress?.reverting)) && (
        <Action name="Cancel operation" subject={subject}>
          <Confirm run={(body) => call(api.POST("/v1/operations/{id}:cancel", { params, body }))}>
            <Text>
              {proposed
                ? "The proposal is discarded. The group stays as it is."
                : "The completed steps are rolled back and the earlier traffic weights are restored."}
            </Text>
          </Confirm>
        </Action>
      )}
      {operation.predictive && operation.kind === "switchover" && state === "succeeded" && (
        <MarkPrediction subject={id} />
      )}
    </Group>
  );
}

function Approve({ id }: { id: string }) {
  const query = useOperation(id);
  return (
    <Confirm
      disabled={!query.data}
      run={(body) => call(api.POST("/v1/operations/{id}:approve", { params: { path: { id } }, body }))}
    >
      <Loaded query={query}>{({ decision }) => <Plan decision={decision} />}</Loaded>
    </Confirm>
  );
}

const outcomes = [
  { label: "verified", name: "Mark true", meaning: "The resource failed, or would have failed, as predicted." },
  { label: "refuted", name: "Mark false", meaning: "The resource would not have failed." },
];

/** Labels the prediction behind an operation, a recommendation or an alarm. */
export function MarkPrediction({ subject }: { subject: string }) {
  return (
    <Group gap="xs" wrap="nowrap" key={subject}>
      {outcomes.map(({ label, name, meaning }) => (
        <Action key={label} name={name} subject={`prediction ${subject}`}>
          <Confirm
            run={(audit) =>
              call(api.POST("/v1/outcomes/{subject}", { params: { path: { subject } }, body: { ...audit, label } }))
            }
          >
            <Text>{meaning} The label counts toward the precision of the models that made the prediction.</Text>
          </Confirm>
        </Action>
      ))}
    </Group>
  );
}
