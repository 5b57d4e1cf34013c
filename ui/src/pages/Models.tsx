import { Group, Text } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { Action, Confirm } from "../actions/Action";
import { MarkPrediction } from "../actions/operations";
import { api, call, type Message } from "../api/client";
import { Hint, Loaded, Page, Panel, Status, Time, To } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { quantity } from "../format";

export function Models() {
  const query = useQuery({ queryKey: ["models"], queryFn: () => call(api.GET("/v1/models")), refetchInterval: 10_000 });
  return (
    <Page title="Models">
      <Hint>The active model computes the Failure Score. A shadow model is only evaluated, until it is promoted.</Hint>
      <Group>
        <Action name="Train" subject="a model">
          <Confirm run={(body) => call(api.POST("/v1/models:train", { body }))}>
            <Text>A new model learns from the predictions and outcomes in this cluster. It starts in shadow mode.</Text>
          </Confirm>
        </Action>
      </Group>
      <Loaded query={query}>
        {({ models }) =>
          models
            ?.toSorted((a, b) => Number(b.standing === "acts") - Number(a.standing === "acts"))
            .map((model) => <Model key={model.version} model={model} />) ?? (
            <Hint>The leader has not registered its models yet.</Hint>
          )
        }
      </Loaded>
    </Page>
  );
}

function Model({ model }: { model: Message<"Model"> }) {
  const { version = "", standing, tally = {} } = model;
  const params = { path: { version: version.slice(version.indexOf("/") + 1) } };
  const query = useQuery({
    queryKey: ["model", version],
    queryFn: () => call(api.GET("/v1/models/{version}", { params })),
    refetchInterval: 10_000,
  });
  const percent = (ratio = 0) => quantity(ratio, "ratio");
  const figures = {
    Predictions: tally.alarms ?? 0,
    True: tally.true ?? 0,
    False: tally.false ?? 0,
    "Precision (95% interval)":
      tally.true || tally.false
        ? `${percent(tally.precision)} (${percent(tally.least)} to ${percent(tally.most)})`
        : "–",
    "Failures predicted": `${tally.foretold ?? 0} of ${tally.failures ?? 0}`,
  };
  const actions = (
    <Group gap="xs">
      <Status of={standing === "acts" ? "active" : standing} />
      {standing === "shadow" && !model.lacks && (
        <Action name="Promote" subject={version} role="approver">
          <Confirm run={(body) => call(api.POST("/v1/models/{version}:promote", { params, body }))}>
            <Text>The model will contribute to the Failure Score of every group.</Text>
          </Confirm>
        </Action>
      )}
      {standing === "shadow" && !version.startsWith("learned/") && (
        <Action name="Use" subject={version} role="approver">
          <Confirm run={(body) => call(api.POST("/v1/models/{version}:use", { params, body }))}>
            <Text>The model will compute the Failure Score of every group, regardless of its record.</Text>
          </Confirm>
        </Action>
      )}
      {standing === "promoted" && (
        <Action name="Demote" subject={version}>
          <Confirm run={(body) => call(api.POST("/v1/models/{version}:demote", { params, body }))}>
            <Text>The model returns to shadow mode.</Text>
          </Confirm>
        </Action>
      )}
    </Group>
  );
  return (
    <Panel title={version} actions={actions}>
      <Group gap="xl">
        {Object.entries(figures).map(([name, value]) => (
          <div key={name}>
            <Hint>{name}</Hint>
            <Text fw={700} size="lg">
              {value}
            </Text>
          </div>
        ))}
      </Group>
      {model.trained && <Hint>Training data: {model.trained}</Hint>}
      {model.lacks && <Hint>Not ready for promotion: {model.lacks}</Hint>}
      <Loaded query={query}>
        {({ alarms }) => (
          <DataTable
            name={`Predictions of ${version}`}
            rows={alarms}
            rowKey={(a) => a.id}
            empty="This model has not predicted a failure yet."
            columns={{
              Time: (a) => <Time at={a.at} />,
              Resource: (a) => <To href={`/groups/${a.group}`}>{a.resource}</To>,
              Reason: (a) => a.reason,
              Outcome: (a) => <Status of={a.by?.includes(version) ? (a.outcome?.label ?? "open") : "missed failure"} />,
              Actions: (a) => a.by?.includes(version) && <MarkPrediction subject={a.id ?? ""} />,
            }}
          />
        )}
      </Loaded>
    </Panel>
  );
}
