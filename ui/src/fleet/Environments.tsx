import { Group, Text } from "@mantine/core";
import { Drain } from "../actions/drain";
import { EnvironmentNotices, MoveEnvironment, moveLink, useMoves } from "../actions/environments";
import { Holds, SetHold } from "../actions/holds";
import type { Message } from "../api/client";
import { useEnvironments, useStatus } from "../api/queries";
import { Hint, Loaded, NodeLink, NodeLinks, Page, Panel, Status, Time, To } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { label } from "../format";
import { LossPlan } from "./LossPlan";
import { EnvironmentLink, Meter, useNodes, type Node } from "./parts";

const namedNodes = 4;

export default function Environments() {
  const query = useEnvironments();
  const nodes = useNodes();
  const holds = useStatus().data?.holds?.filter((hold) => hold.scope === "environment");
  return (
    <Page title="Environments">
      <EnvironmentNotices />
      <Holds holds={holds} />
      <Loaded query={query}>
        {({ environments = [] }) => (
          <>
            <Panel title="Nodes and capacity">
              <Loaded query={nodes}>
                {(list) => <EnvironmentTable environments={environments} nodes={list.nodes ?? []} />}
              </Loaded>
            </Panel>
            {environments.length > 0 && <LossPlan environments={environments.map((e) => e.id ?? "")} />}
          </>
        )}
      </Loaded>
      <Moves />
    </Page>
  );
}

function EnvironmentTable({ environments, nodes }: { environments: Message<"Environment">[]; nodes: Node[] }) {
  const rows = environments.map((e) => {
    const own = nodes.filter((n) => n.environment === e.id);
    const sum = (key: "slots" | "used_slots") => own.reduce((total, n) => total + (n[key] ?? 0), 0);
    return { ...e, nodes: own, used: sum("used_slots"), slots: Math.min(sum("slots"), e.capacity ?? Infinity) };
  });
  return (
    <DataTable
      name="Environment list"
      rows={rows}
      rowKey={(e) => e.id}
      empty="No environments yet. Create them with forestall environment apply -f FILE."
      columns={{
        Environment: (e) => <EnvironmentLink>{e.id}</EnvironmentLink>,
        "Failure domain": (e) => e.failure_domain?.join(" / "),
        Nodes: (e) => (
          <>
            <Text>{`${e.nodes.filter((n) => n.connected).length} of ${e.nodes.length} connected`}</Text>
            <NodeLinks ids={e.nodes.slice(0, namedNodes).map((n) => n.id ?? "")} />
            {e.nodes.length > namedNodes && ` and ${e.nodes.length - namedNodes} more`}
          </>
        ),
        Capacity: (e) => (
          <>
            <Meter
              name={`Slots used in ${e.id}`}
              used={e.used}
              total={e.slots}
            >{`${e.used} of ${e.slots} slots used`}</Meter>
            {e.provider && <Hint>Its provider can add hosts.</Hint>}
          </>
        ),
        "Standby cost": (e) => `${e.hourly_cost ?? 0} per hour`,
        Failover: (e) => (e.failover === "approve" ? "After approval" : "Automatic"),
        Actions: ({ id = "" }) => (
          <Group gap="xs">
            <MoveEnvironment kind="failover" environment={id} />
            <MoveEnvironment kind="failback" environment={id} />
            <SetHold mode="maintenance" scope="environment" name={id} />
            <Drain environment={id} />
          </Group>
        ),
      }}
    />
  );
}

function Moves() {
  const moves = useMoves().data?.moves;
  if (!moves) return null;
  return (
    <Panel title="Drains, failovers and failbacks">
      <DataTable
        name="Environment move list"
        rows={moves}
        rowKey={(m) => m.id}
        empty="None."
        columns={{
          Report: (m) => <To href={moveLink(m)}>{label(m.kind)}</To>,
          Environment: (m) => m.environment,
          Node: (m) => <NodeLink id={m.node} />,
          State: (m) => <Status of={m.state} />,
          Started: (m) => <Time at={m.started_at} />,
          By: (m) => m.requested_by,
          Reason: (m) => m.reason,
        }}
      />
    </Panel>
  );
}
