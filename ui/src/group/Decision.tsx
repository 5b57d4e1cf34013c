import { Text } from "@mantine/core";
import { DecisionFix } from "../actions/fixes";
import { MarkPrediction } from "../actions/operations";
import type { Message } from "../api/client";
import { Panel, Time } from "../components/basics";
import { Plan } from "../components/Plan";

/** A decision's text is as old as the decision, so it is collapsed and dated. */
export function Decision({ group, decision }: { group: Message<"Group">; decision: Message<"Decision"> }) {
  return (
    <Panel title="Planner">
      <details>
        <Text component="summary" c="dimmed">
          Decision at <Time at={decision.at} />
        </Text>
        <Plan decision={decision} />
        <DecisionFix group={group} decision={decision} />
      </details>
      {decision.predictive && decision.class?.startsWith("recommend-") && (
        <MarkPrediction subject={decision.id ?? ""} />
      )}
    </Panel>
  );
}
