import { Text } from "@mantine/core";
import type { Message } from "../api/client";
import { Hint, NodeLink, Notice, Panel, Status } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { Reason } from "../components/Reason";
import { Score } from "../components/Score";
import { duration, label, quantity, seconds } from "../format";
import { isActive, isDown } from "../status";
import { standbyThresholds } from "./thresholds";

const rank = (r: Message<"Resource">) => (isActive(r) ? 0 : r.role === "standby" ? 1 : 2);

export function Instances({ group, policy }: { group: Message<"Group">; policy: Message<"Policy"> }) {
  const { spec = {}, resources = [], scores } = group;
  const thresholds = { ...policy, preprovision: standbyThresholds(spec, policy)[0] ?? policy.preprovision };
  const unusedRules = spec.standbys?.filter((rule) => !resources.some((r) => r.environment === rule.environment));
  const scoreOf = (r: Message<"Resource">) => scores?.find((s) => s.resource === r.id);
  const inBanner = (r: Message<"Resource">) =>
    group.diagnosis?.problems?.some((p) => p.subject?.split(" ").at(-1) === r.id);
  const timing = [
    `Epoch ${group.epoch ?? 0}`,
    group.tolerance && `tolerance ${duration(seconds(group.tolerance))}`,
    group.lease && `lease ${duration(seconds(group.lease))}`,
  ];
  return (
    <Panel title="Instances" actions={<Hint>{timing.filter(Boolean).join(", ")}</Hint>}>
      <DataTable
        name="Instance list"
        perPage={10}
        filter={resources.length > 10}
        rows={resources.toSorted((a, b) => rank(a) - rank(b))}
        rowKey={(r) => r.id}
        empty="The group has no instances."
        columns={{
          Instance: {
            value: (r) => r.id,
            cell: (r) => (
              <>
                <Text fw={600}>{r.id}</Text>
                {r.reason && r.health !== "healthy" && !r.stopped && !inBanner(r) && (
                  <Text style={{ overflowWrap: "anywhere" }}>
                    <Reason text={r.reason} />
                  </Text>
                )}
                <Details resource={r} />
              </>
            ),
          },
          Status: (r) => <Status of={r.state} />,
          Role: (r) =>
            r.role === "standby"
              ? `Standby (${r.tier})`
              : (r.role === "writer" || (isActive(r) && !isDown(r))) && label(r.role),
          Node: (r) => (
            <>
              <NodeLink id={r.node} /> in {r.environment}
              {r.environment === spec.home && " (home)"}
            </>
          ),
          Address: (r) => r.address,
          "Failure Score": {
            value: (r) => scoreOf(r)?.percent ?? 0,
            cell: (r) => r.role !== "none" && !isDown(r) && <Score score={scoreOf(r)} thresholds={thresholds} />,
          },
        }}
      />
      {!!group.unencrypted?.length && <Hint>Not encrypted: {group.unencrypted.join("; ")}.</Hint>}
      {unusedRules?.map(({ environment, when }, i) => (
        <Hint key={i}>
          No standby in {environment}.
          {!when?.always && ` The rule asks for one at a score of ${when?.score ?? policy.preprovision}.`}
        </Hint>
      ))}
    </Panel>
  );
}

function Details({ resource: r }: { resource: Message<"Resource"> }) {
  return (
    <>
      {r.artifact && (
        <Text size="xs" c="dimmed" style={{ overflowWrap: "anywhere" }}>
          Release {r.artifact.replace(/(@sha256:\w{12})\w{52}$/, "$1")}
        </Text>
      )}
      {r.restarts && <Text size="xs">Recent restarts: {r.restarts}</Text>}
      {r.standby && <StandbyOptions {...r.standby} />}
      {r.diverged && <Text>Its data is from before a restore, so it cannot be promoted.</Text>}
      {r.lagging && <Text>Its lag exceeds the failover limit.</Text>}
      {r.vm?.cpus && (
        <Text>
          Domain {r.vm.domain} · {r.vm.cpus} vCPU · {quantity(Number(r.vm.memory), "bytes")}
        </Text>
      )}
      {r.replication && <Replication {...r.replication} />}
      {r.repair && (
        <Notice tone="warn" title={`Cannot rejoin (cause: ${r.repair.cause})`}>
          <Text>{r.repair.error}</Text>
          <Text>To fix: {r.repair.remedy}</Text>
        </Notice>
      )}
      {r.replication?.mismatch && (
        <Notice tone="warn" title="This host differs from the primary's">
          {r.replication.mismatch}
        </Notice>
      )}
      {r.replication?.overridden && (
        <Notice tone="warn" title="A setting is overridden">
          {r.replication.overridden.split("\n").map((line) => (
            <Text key={line}>{line}</Text>
          ))}
        </Notice>
      )}
      {r.replication?.unflushed && (
        <Text size="xs" c="dimmed">
          Acknowledges commits before it flushes them (see sync_relay_log).
        </Text>
      )}
      <PendingChanges resource={r} />
    </>
  );
}

function Replication({ role, timeline, lsn, lag, lag_bytes, sync_state }: Message<"Replication">) {
  const streaming = role === "replica" && sync_state !== "disconnected";
  const parts = [
    role,
    sync_state,
    streaming && `lag ${quantity(Number(lag_bytes ?? 0), "bytes")}, ${duration(seconds(lag))}`,
    timeline && `timeline ${timeline}`,
    lsn && `LSN ${lsn}`,
  ];
  return <Text>{parts.filter(Boolean).join(" · ")}</Text>;
}

function StandbyOptions({ priority, no_promotion, no_sync, delay }: Message<"StandbyOptions">) {
  const parts = [
    priority && `Priority ${priority}`,
    delay && `Delayed by ${duration(seconds(delay))}`,
    no_promotion ? "Never promoted" : no_sync && "Not synchronous",
  ];
  return <Hint>{parts.filter(Boolean).join(" · ")}</Hint>;
}

function PendingChanges({ resource: { config, config_status } }: { resource: Message<"Resource"> }) {
  if (config?.error)
    return (
      <Notice tone="bad" title="The spec could not be loaded">
        {config.error}
      </Notice>
    );
  if (!config_status || config_status === "applied") return null;
  return (
    <div>
      <Status of={config_status} />
      {config?.pending?.map((change) => (
        <Hint key={change.field}>
          {change.field} {change.detail}
        </Hint>
      ))}
    </div>
  );
}
