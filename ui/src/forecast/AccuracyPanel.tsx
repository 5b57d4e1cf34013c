import { Text } from "@mantine/core";
import type { Message } from "../api/client";
import { Hint, Panel } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { percent } from "./parts";

type Accuracy = Message<"ForecastAccuracy">;
type Model = Message<"ForecastModel">;

const share = (part: number, whole: number) => (whole > 0 ? `${percent(part, whole)} of ${whole}` : "");
const coverage = ({ covered = 0, reached = 0 }: Accuracy = {}) => share(covered, reached);
const trueAlerts = ({ true_alerts = 0, false_alerts = 0 }: Accuracy = {}) =>
  share(true_alerts, true_alerts + false_alerts);

function modelText({ status, gain = 0, tested_trials = 0 }: Model) {
  const result = `${percent(Math.abs(gain), 1)} ${gain > 0 ? "better" : "worse"} on ${tested_trials} trials`;
  if (status === "refitted") return `Refitted: ${result}`;
  return status === "shadow" ? `Shipped; a refit in shadow mode was ${result}` : "Shipped";
}

/** How earlier forecasts turned out, in all and for each workload and kind of series. */
export function AccuracyPanel({ accuracy = {}, models }: { accuracy?: Accuracy; models?: Model[] }) {
  const { forecasts = 0, predicted = 0, reached = 0, covered = 0 } = accuracy;
  const { true_alerts = 0, false_alerts = 0, hidden_alerts = 0, open_alerts = 0 } = accuracy;
  return (
    <Panel title="Accuracy">
      {forecasts === 0 ? (
        <Hint>No forecast has been checked yet. That needs a series that grows for 8 hours or more.</Hint>
      ) : (
        <Text>
          Of {forecasts} forecasts of hypothetical limits, {percent(reached, forecasts)} came true, at a mean confidence
          of {percent(predicted, forecasts)}.
          {reached > 0 && ` The 80% interval held ${percent(covered, reached)} of those.`}
        </Text>
      )}
      {true_alerts + false_alerts > 0 && (
        <Text>
          {true_alerts} of {true_alerts + false_alerts} alerts came true.
        </Text>
      )}
      {hidden_alerts + open_alerts > 0 && (
        <Hint>Alerts whose outcome is open, or hidden by a move or restart: {hidden_alerts + open_alerts}</Hint>
      )}
      {forecasts > 0 && (
        <DataTable
          name="Models"
          rows={models}
          rowKey={(m) => `${m.workload}/${m.kind}`}
          columns={{
            Workload: (m) => m.workload ?? "Hosts",
            Series: (m) => m.kind,
            "Within the interval": (m) => coverage(m.accuracy),
            "True alerts": (m) => trueAlerts(m.accuracy),
            Model: modelText,
          }}
          empty="No agent has reported yet."
        />
      )}
    </Panel>
  );
}
