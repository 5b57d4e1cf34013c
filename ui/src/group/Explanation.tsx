import { Text } from "@mantine/core";
import { DecisionFix } from "../actions/fixes";
import { MarkPrediction } from "../actions/operations";
import type { Message } from "../api/client";
import { Panel, Time } from "../components/basics";
import { Plan } from "../components/Plan";
import { signalName } from "../signals";
import { groupStatus, specStops } from "../status";

interface Props {
  group: Message<"Group">;
  summary: Message<"GroupSummary">;
  decision?: Message<"Decision">;
}

function condition({ group, summary }: Props): string {
  const { instances, serving = 0, score, state } = summary;
  if (group.deleting) return "The group is being deleted";
  if (specStops(group)) return "The spec stops this group";
  if (!instances) return `The group's state is ${state}`; // an older leader reports no counts
  if (serving === 0) return "No instance is serving";
  if (serving < instances) return `The group has only ${serving} of its ${instances} instances`;
  if (summary.fault) return "An instance is unhealthy";
  if (groupStatus(summary) !== "at risk") return "All active instances are healthy";
  const signal = score?.why?.[0]?.signal;
  return `${score?.resource} has a Failure Score of ${Math.round(score?.percent ?? 0)}${signal ? ` (${signalName(signal)})` : ""}`;
}

const nouns: Record<string, string> = {
  "pre-provision": "a new instance",
  migrate: "a migration",
  "rolling-restart": "a rolling restart",
  deprovision: "the removal of an instance",
};

const nounOf = (kind?: string) => (kind ? (nouns[kind] ?? `a ${kind}`) : "an operation");

function response({ group, summary, decision }: Props): string {
  if (group.operation) return `, and ${nounOf(decision?.operation)} has been requested`;
  const recommended = decision?.class?.match(/^recommend-(.+)/)?.[1];
  if (recommended) return `, and the planner recommends ${nounOf(recommended)}`;
  const guard = decision?.guards?.find((g) => !g.ok)?.name;
  const blocked =
    guard && guard !== "suspicion" && !decision?.operation && summary.instances && groupStatus(summary) !== "healthy";
  return blocked ? `, and the guard "${guard}" blocks the next operation` : "";
}

/** One sentence from the current state. A decision's text is as old as the decision, so it is collapsed and dated. */
export function Explanation(props: Props) {
  const { group, decision } = props;
  return (
    <Panel title="Explanation">
      <Text>
        {condition(props)}
        {response(props)}.
      </Text>
      <DecisionFix group={group} decision={decision} />
      {decision && (
        <details>
          <Text component="summary" c="dimmed">
            Planner decision at <Time at={decision.at} />
          </Text>
          <Plan decision={decision} />
        </details>
      )}
      {decision?.predictive && decision.class?.startsWith("recommend-") && (
        <MarkPrediction subject={decision.id ?? ""} />
      )}
    </Panel>
  );
}
