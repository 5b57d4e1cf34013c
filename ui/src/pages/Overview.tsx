import { Button, Checkbox, Group, Paper, SimpleGrid, Stack, Text, TextInput } from "@mantine/core";
import { useLocation } from "wouter";
import { EnvironmentNotices } from "../actions/environments";
import { AlertFix, ProtectionFix } from "../actions/fixes";
import { Holds, SetHold } from "../actions/holds";
import { OperationActions } from "../actions/operations";
import type { Message } from "../api/client";
import { useHasRole, useOperations, useStatus, useSummaries } from "../api/queries";
import {
  GroupLink,
  Hint,
  Loaded,
  NodeLinks,
  Notice,
  Page,
  Panel,
  Status,
  Time,
  To,
  useParam,
} from "../components/basics";
import { DataTable, Pager, pageSize } from "../components/DataTable";
import { Reason } from "../components/Reason";
import { Score } from "../components/Score";
import { ForecastPanel } from "../forecast/ForecastPanel";
import { DiscoverButton, GetStarted } from "./Discover";
import { OperationLink, OperationTable } from "./Operations";

export function Overview() {
  const [, navigate] = useLocation();
  const mayEdit = useHasRole("operator");
  const status = useStatus();
  const operations = useOperations({ running: true });
  const unprotected = useSummaries({ unprotected: true, page_size: 4 });
  const approvals = operations.data?.filter(needsApproval) ?? [];
  const cluster = status.data;
  const totals = {
    Groups: cluster && (cluster.groups ?? 0),
    "Without automatic failover": unprotected.data && (unprotected.data.total ?? 0),
    "Alerts firing": cluster && (cluster.alert_list?.length ?? 0),
    "Nodes connected": cluster && `${cluster.nodes_connected ?? "?"} of ${cluster.nodes ?? 0}`,
  };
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
      <Holds holds={cluster?.holds} />
      {cluster?.storms?.map((storm) => (
        <Notice
          key={storm.environment}
          tone="warn"
          title={`Storm mode in ${storm.environment}: predictive moves are suspended`}
        >
          {storm.reason}. Failovers continue. Storm mode ends automatically once the environment is stable.
        </Notice>
      ))}
      <SimpleGrid cols={{ base: 2, sm: 4 }}>
        {Object.entries(totals).map(([name, value]) => (
          <Paper key={name} withBorder px="md" py="sm">
            <Hint>{name}</Hint>
            <Text fz={24} fw={700}>
              {value ?? "–"}
            </Text>
          </Paper>
        ))}
      </SimpleGrid>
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
              Reason: (op) => <Reason text={op.reason} />,
              Actions: (op) => <OperationActions operation={op} />,
            }}
          />
        </Panel>
      )}
      <div className="columns">
        <Stack>
          <GroupsByRisk />
          <Panel title="Running operations">
            <Loaded query={operations}>
              {(all) => (
                <OperationTable operations={all.filter((op) => !needsApproval(op))} empty="No operation is running." />
              )}
            </Loaded>
          </Panel>
          <Panel title="Alerts">
            <Loaded query={status}>{({ alert_list }) => <Alerts alerts={alert_list} />}</Loaded>
          </Panel>
        </Stack>
        <Stack>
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

function GroupsByRisk() {
  const [search, setSearch] = useParam("search");
  const [unprotected, setUnprotected] = useParam("unprotected");
  const [skip, setSkip] = useParam("offset");
  const [order, setOrder] = useParam("order");
  const offset = Number(skip) || 0;
  const query = useSummaries({ search, unprotected: !!unprotected, order_by: order, offset, page_size: pageSize });
  const filters = (
    <Group>
      <Checkbox
        size="xs"
        label="Unprotected only"
        checked={!!unprotected}
        onChange={(event) => {
          setUnprotected(event.target.checked ? "1" : "");
          setSkip("");
        }}
      />
      <TextInput
        size="xs"
        type="search"
        aria-label="Search groups"
        placeholder="Search groups"
        value={search}
        onChange={(event) => {
          setSearch(event.target.value);
          setSkip("");
        }}
      />
    </Group>
  );
  return (
    <Panel title="Groups by risk" actions={filters}>
      <Loaded query={query}>
        {({ groups, total = 0 }) => (
          <>
            <DataTable
              name="Groups"
              server={{
                keys: {
                  Group: "id",
                  "Failure Score": "score",
                  State: "state",
                  Protection: "protection",
                  "Active on": "node",
                },
                order,
                onOrder: (next) => {
                  setOrder(next);
                  setSkip("");
                },
              }}
              rows={groups}
              rowKey={(g) => g.id}
              empty={
                search || unprotected || offset
                  ? "No group matches the filter."
                  : "No groups yet. A group is a service or database with its standbys. Choose New group, or run forestall group apply -f FILE."
              }
              columns={{
                Group: (g) => (
                  <>
                    <GroupLink id={g.id} />
                    <Text size="xs" c="dimmed">
                      {g.driver} · {g.autonomy}
                    </Text>
                  </>
                ),
                "Failure Score": (g) => <Score score={g.score} thresholds={g} />,
                State: (g) => (
                  <>
                    <Status of={g.stale ? "stale" : g.state} />
                    {g.stale && <Hint>last known: {g.state}</Hint>}
                  </>
                ),
                Protection: (g) => (
                  <>
                    <Status of={g.protection?.state} />
                    {unprotected && (
                      <Hint>
                        <Reason text={g.protection?.reason} />
                      </Hint>
                    )}
                  </>
                ),
                "Active on": (g) => <NodeLinks ids={g.nodes} />,
                "Top signal": (g) =>
                  (g.score?.percent ?? 0) >= 1 ? (
                    <span title={g.score?.why?.[0]?.reason}>{g.score?.why?.[0]?.signal}</span>
                  ) : (
                    "–"
                  ),
              }}
            />
            <Pager offset={offset} total={total} onChange={(next) => setSkip(String(next))} />
          </>
        )}
      </Loaded>
    </Panel>
  );
}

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

function Alerts({ alerts }: { alerts?: Message<"Alert">[] }) {
  const critical = (alert: Message<"Alert">) => Number(alert.severity === "critical");
  return (
    <DataTable
      name="Firing alerts"
      rows={alerts?.toSorted((a, b) => critical(b) - critical(a))}
      rowKey={(a) => [a.name, a.group, a.node, a.subject].join()}
      empty="No alert is firing."
      columns={{
        Severity: (a) => <Status of={a.severity} />,
        Alert: (a) => a.name,
        Group: (a) => <GroupLink id={a.group} />,
        Summary: {
          cell: (a) => (
            <>
              <Reason text={a.summary} />
              <AlertFix alert={a} />
            </>
          ),
          value: (a) => a.summary,
        },
        Since: (a) => <Time at={a.since} />,
      }}
    />
  );
}
