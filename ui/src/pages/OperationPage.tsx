import { Progress, Stack, Text, Title } from "@mantine/core";
import type { Message } from "../api/client";
import { useGroup, useHistorySince, useOperation } from "../api/queries";
import { Hint, Loaded, Page, Notice, Panel, Status, To } from "../components/basics";
import { CanaryChecks } from "../components/CanaryChecks";
import { Chart, toLine } from "../components/Chart";
import { OperationTimeline } from "../components/OperationTimeline";
import { Plan } from "../components/Plan";
import { TrafficComparison } from "../components/TrafficComparison";
import { quantity, seconds, unix } from "../format";
import { operationName } from "../operations";

export default function OperationPage({ id }: { id: string }) {
  const query = useOperation(id);
  return (
    <Loaded query={query}>
      {({ operation = {}, decision, waiting }) => (
        <Page
          title={`${operationName(operation)} of ${operation.group}`}
          badges={
            <>
              <Status of={operation.state} />
              <Hint>{id}</Hint>
            </>
          }
          actions={<To href={`/groups/${operation.group}`}>Open the group</To>}
        >
          {operation.error && <Notice tone="warn">{operation.error}</Notice>}
          <div className="columns">
            <Stack>
              {operation.source && operation.destination && <Comparison operation={operation} />}
              <Panel title="Decision">
                {decision ? (
                  <Plan
                    decision={
                      operation.requested_by === "planner" ? { ...decision, reason: operation.reason } : decision
                    }
                  />
                ) : (
                  <Hint>No decision is stored for this operation.</Hint>
                )}
              </Panel>
            </Stack>
            <Panel title="Timeline">
              <OperationTimeline operation={operation} waiting={waiting} />
            </Panel>
          </div>
        </Page>
      )}
    </Loaded>
  );
}

/** A rollout's steps are percentages of one instance's traffic. This converts them to shares of the group's. */
function CanaryShare({ operation }: { operation: Message<"Operation"> }) {
  const { group = "", rollout, progress, weight = 0, ended_at: ended } = operation;
  const declared = useGroup(group).data?.group?.instances;
  const instances = progress?.total ?? declared ?? 1;
  const share = (percent: number) => quantity(percent / instances / 100, "ratio");
  return (
    <>
      <Text style={{ overflowWrap: "anywhere" }}>
        Release <b>{rollout?.artifact}</b> {ended ? "reached" : "receives"} <b>{share(weight)}</b> of the group’s
        traffic.
      </Text>
      <Progress aria-label="Traffic share of the canary" value={weight / instances} />
      <Hint>
        Steps: {rollout?.steps?.join("%, ")}%{instances > 1 && ` of the traffic of one of the ${instances} instances`}.
      </Hint>
    </>
  );
}

const titles: Record<string, string> = {
  score: "Failure Score",
  "latency.level": "Latency reported by the service (p99)",
  "errors.rate": "Error rate reported by the service",
};

/** The source and the destination side by side, on the signals that canary analysis uses. */
function Comparison({ operation }: { operation: Message<"Operation"> }) {
  const { rollout, source, destination, baseline } = operation;
  const canary =
    rollout?.artifact &&
    !(operation.progress?.proven && operation.progress.round && (operation.progress.total ?? 0) > 1);
  const from = unix(operation.created_at) - 30;
  const query = useHistorySince(operation.group ?? "", from);
  const roles = new Map([
    [source, canary ? "current" : "source"],
    [destination, canary ? "canary" : "destination"],
    [baseline, "baseline"],
  ]);
  return (
    <Panel title={canary ? "Canary comparison" : "Source and destination"}>
      {canary && <CanaryShare operation={operation} />}
      <CanaryChecks checks={operation.checks} />
      <Loaded query={query}>
        {({ series = [], at }) => {
          const until = Math.min(unix(at), unix(operation.ended_at ?? at) + 30);
          const own = series.filter((s) => s.resource && roles.has(s.resource) && (s.times?.[0] ?? Infinity) <= until);
          const signals = [...new Set(own.map((s) => s.signal ?? ""))].filter(
            (name) => name in titles || /^probe\.[^.]+$/.test(name),
          );
          if (signals.length === 0)
            return <Hint>No metrics are stored for this period. History is kept for 24 hours.</Hint>;
          return (
            <>
              <TrafficComparison operation={operation} roles={roles} series={own} range={[from, until]} />
              <div className="tiles">
                {signals.map((signal) => {
                  const sides = own.filter((s) => s.signal === signal);
                  const name = titles[signal] ?? `Response time of ${signal.replace(".", " ")}`;
                  return (
                    <div key={signal}>
                      <Title order={3}>{name}</Title>
                      <Chart
                        name={name}
                        height={110}
                        hideLatest={!!operation.ended_at}
                        unit={sides[0]?.unit}
                        range={[from - seconds(sides[0]?.step), until]}
                        lines={[...roles].flatMap(([id, role]) =>
                          sides
                            .filter((s) => s.resource === id)
                            .map((s) => ({
                              ...toLine(s),
                              name: `${id} (${role})`,
                              dashed: id === source,
                              failures: signal === "errors.rate",
                            })),
                        )}
                      />
                    </div>
                  );
                })}
              </div>
            </>
          );
        }}
      </Loaded>
    </Panel>
  );
}
