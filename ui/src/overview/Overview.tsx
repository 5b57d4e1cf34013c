import { Button, Group, Stack, Text } from "@mantine/core";
import { useLocation } from "wouter";
import { EnvironmentNotices } from "../actions/environments";
import { ProtectionFix } from "../actions/fixes";
import { Holds, SetHold } from "../actions/holds";
import { OperationActions } from "../actions/operations";
import type { Message } from "../api/client";
import { useHasRole, useOperations, useStatus, useSummaries } from "../api/queries";
import { Detail, GroupLink, Hint, Loaded, Notice, Page, Panel, Status, Time, To } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { Reason } from "../components/Reason";
import { ForecastPanel } from "../forecast/ForecastPanel";
import { DiscoverButton, GetStarted } from "../pages/Discover";
import { OperationLink, OperationTable } from "../pages/Operations";
import { Alerts } from "./Alerts";
import { GroupsByRisk } from "./GroupsByRisk";
import { Totals, useGroupTotals } from "./Totals";

export function Overview() {
  const [, navigate] = useLocation();
  const mayEdit = useHasRole("operator");
  const status = useStatus();
  const operations = useOperations({ running: true });
  const unprotected = useSummaries({ unprotected: true, page_size: 4 });
  const approvals = operations.data?.filter(needsApproval) ?? [];
  const down = useGroupTotals()?.down;
  const cluster = status.data;
  return (
    <Page
      title="Overview"
      actions={
        <>
          <SetHold mode="pause" scope="fleet" />
          {!!cluster?.groups && <DiscoverButton />}
          <Button size="xs" disabled={!mayEdit} onClick={() => navigate("/new-group")}>
            New group
          </Button>
        </>
      }
    >
      {cluster && !cluster.groups && <GetStarted />}
      <EnvironmentNotices />
      {cluster?.storms?.map((storm) => (
        <Notice
          key={storm.environment}
          tone="warn"
          title={`Storm mode in ${storm.environment}: predictive moves are suspended`}
        >
          {storm.reason}. Failovers continue. Storm mode ends automatically once the environment is stable.
        </Notice>
      ))}
      <Totals unprotected={unprotected.data && (unprotected.data.total ?? 0)} />
      <div className="columns wide">
        <Stack>
          <GroupsByRisk />
          {/* These come first, unless they could push a group that is down off the first screen. */}
          <Stack className="waiting" style={{ order: down ? 0 : -1 }}>
            <Holds holds={cluster?.holds} />
            {approvals.length > 0 && (
              <Panel title="Pending approvals">
                <DataTable
                  name="Approvals"
                  rows={approvals}
                  rowKey={(op) => op.id}
                  empty=""
                  columns={{
                    Group: (op) => <GroupLink id={op.group} />,
                    Operation: { cell: (op) => <OperationLink operation={op} />, value: (op) => op.kind },
                    Proposed: (op) => (
                      <>
                        <Time at={op.created_at} />
                        <Detail text={op.reason} />
                      </>
                    ),
                    Actions: (op) => <OperationActions operation={op} />,
                  }}
                />
              </Panel>
            )}
          </Stack>
          <Panel title="Running operations">
            <Loaded query={operations}>
              {(all) => (
                <OperationTable operations={all.filter((op) => !needsApproval(op))} empty="No operation is running." />
              )}
            </Loaded>
          </Panel>
        </Stack>
        <Stack>
          <div id="alerts">
            <Panel title="Alerts">
              <Loaded query={status}>{({ alert_list }) => <Alerts alerts={alert_list} />}</Loaded>
            </Panel>
          </div>
          <ForecastPanel />
          <Panel title="Unprotected groups">
            <Loaded query={unprotected}>{(page) => <Unprotected {...page} />}</Loaded>
          </Panel>
          <Panel title="Servers">
            {cluster?.quorum_at_risk && <Notice tone="warn">Losing one more server would lose the quorum.</Notice>}
            {cluster?.servers
              ?.filter((server) => server.write_error)
              .map((server) => (
                <Notice key={server.id} tone="bad">
                  {server.id} cannot write its Raft log: {server.write_error}
                </Notice>
              ))}
            {cluster?.servers?.map((server) => (
              <Group key={server.id} gap="xs">
                <Text fw={600}>{server.id}</Text>
                <Text c="dimmed" flex={1} title={server.version}>
                  {server.address}
                </Text>
                <Status of={server.leader ? "leader" : server.voter ? undefined : "non-voter"} />
                <Status
                  of={server.write_error ? "failed" : (server.healthy ?? server.alive) ? "healthy" : "unreachable"}
                />
              </Group>
            ))}
          </Panel>
        </Stack>
      </div>
    </Page>
  );
}

const needsApproval = (op: Message<"Operation">) => op.state === "awaiting_approval" || op.step?.startsWith("pause");

function Unprotected({ groups = [], total = 0 }: Message<"ListGroupSummariesResponse">) {
  if (total === 0)
    return (
      <Hint>None. A group appears here if it would not fail over automatically after losing its active host.</Hint>
    );
  return (
    <>
      {groups.map(({ id, protection }) => (
        <Stack key={id} gap={2}>
          <Group gap="xs">
            <GroupLink id={id} />
            <Status of={protection?.state} />
          </Group>
          <Text>
            <Reason text={protection?.reason} />
          </Text>
          <Hint>
            Remedy: <Reason text={protection?.remedy} />
          </Hint>
          <ProtectionFix group={id} level={protection} />
        </Stack>
      ))}
      {total > groups.length && <To href="/?unprotected=1">Show all {total}</To>}
    </>
  );
}
