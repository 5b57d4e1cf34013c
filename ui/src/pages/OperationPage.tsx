import { Progress, Stack, Text, Title } from "@mantine/core";
import type { Message } from "../api/client";
import { useHistory, useOperation } from "../api/queries";
import { Hint, Loaded, Notice, Page, Panel, To } from "../components/basics";
import { CanaryChecks } from "../components/CanaryChecks";
import { Chart, toLine } from "../components/Chart";
import { OperationTimeline } from "../components/OperationTimeline";
import { Plan } from "../components/Plan";
import { TrafficComparison } from "../components/TrafficComparison";
import { label, seconds, unix } from "../format";

export default function OperationPage({ id }: { id: string }) {
  const query = useOperation(id);
  return (
    <Loaded query={query}>
      {({ operation = {}, decision, waiting }) => (
        <Page
          title={`${label(operation.kind)} of ${operation.group}`}
          badges={<Hint>{id}</Hint>}
          actions={<To href={`/groups/${operation.group}`}>Open the group</To>}
        >
          <div className="columns">
            <Stack>
              {operation.source && operation.destination && <Comparison operation={operation} waiting={waiting} />}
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

const titles: Record<string, string> = {
  score: "Failure Score",
  "latency.level": "Latency reported by the service (p99)",
  "errors.rate": "Error rate reported by the service",
};

/** The source and the destination side by side, on the signals that canary analysis uses. */
function Comparison({ operation, waiting }: { operation: Message<"Operation">; waiting?: string }) {
  const { rollout, source, destination, baseline, weight = 0 } = operation;
  const canary = rollout?.artifact && !(operation.progress?.round && (operation.progress.total ?? 0) > 1);
  const from = unix(operation.created_at) - 30;
  const query = useHistory(
    operation.group ?? "",
    [900, 10_800].find((span) => span > Date.now() / 1000 - from) ?? 86_400,
  );
  const roles = new Map([
    [source, canary ? "current" : "source"],
    [destination, canary ? "canary" : "destination"],
    [baseline, "baseline"],
  ]);
  const analyzed = operation.steps?.findLast((step) => step.ended && /^(ramp|mirror)/.test(step.name ?? ""));
  const verdict = operation.error ?? waiting ?? analyzed?.message;
  return (
    <Panel title={canary ? "Canary comparison" : "Source and destination"}>
      {canary && (
        <>
          <Text>
            Release <b>{rollout.artifact}</b> reached {weight}% of one instance’s traffic. Steps:{" "}
            {rollout.steps?.join("%, ")}%.
          </Text>
          <Progress aria-label="Traffic share of the canary" value={weight} />
          {verdict && (
            <Notice tone={operation.error ? "warn" : "info"} title="Analysis">
              {verdict}
            </Notice>
          )}
        </>
      )}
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
              <TrafficComparison roles={roles} series={own} range={[from, until]} />
              <div className="tiles charts">
                {signals.map((signal) => {
                  const sides = own.filter((s) => s.signal === signal);
                  const name = titles[signal] ?? `Response time of ${signal.replace(".", " ")}`;
                  return (
                    <div key={signal}>
                      <Title order={3}>{name}</Title>
                      <Chart
                        name={name}
                        height={160}
                        unit={sides[0]?.unit}
                        range={[from - seconds(sides[0]?.step), until]}
                        lines={sides.map((s) => ({ ...toLine(s), name: `${s.resource} (${roles.get(s.resource)})` }))}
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
