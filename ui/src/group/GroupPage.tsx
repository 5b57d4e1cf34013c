import { Button, Group, Stack, Text } from "@mantine/core";
import { Link } from "wouter";
import { AlertFix, DecisionFix, ProtectionFix } from "../actions/fixes";
import { GroupActions } from "../actions/GroupActions";
import { Holds } from "../actions/holds";
import { OperationActions } from "../actions/operations";
import { hasStatus, type Message } from "../api/client";
import { useDrivers, useGroup, useHasRole, useOperation, useOperations, useStatus } from "../api/queries";
import { Hint, Loaded, Notice, Page, Panel, Status, To } from "../components/basics";
import { KeptFiles } from "../components/KeptFiles";
import { OperationTimeline } from "../components/OperationTimeline";
import { ProtectionNotice } from "../components/Plan";
import { Reason } from "../components/Reason";
import { alertName } from "../format";
import { OperationLink, OperationTable } from "../pages/Operations";
import { currentFault, groupStatus } from "../status";
import { Backups } from "./Backups";
import { Clients } from "./Clients";
import { Explanation } from "./Explanation";
import { Instances } from "./Instances";
import { Logs } from "./Logs";
import { Probes } from "./Probes";
import { Protection } from "./Protection";
import { Reads } from "./Reads";
import { Remedies } from "./Remedies";
import { Risk } from "./Risk";
import { Secrets } from "./Secrets";
import { summarize } from "./summary";
import { Traffic } from "./Traffic";

const shownWarnings: readonly (string | undefined)[] = [
  "SeriesMissing",
  "ProbeInconclusive",
  "InstanceUnhealthy",
  "BackupOverdue",
  "FeatureVersionHeld",
];

export default function GroupPage({ id }: { id: string }) {
  const query = useGroup(id);
  const status = useStatus().data;
  const operations = useOperations({ group: id }).data ?? [];
  const policy = { ...useDrivers().data?.default_policy, ...query.data?.group?.spec?.policy };
  const mayEdit = useHasRole("operator");
  const latest = query.data?.group?.operation ?? operations[0]?.id;
  const running = operations.find((op) => op.id === latest && (op.state === "running" || op.state === "undoing"));
  const summary = summarize(query.data?.group ?? {}, policy);
  const failed = summary.state === "Failed";
  const stopped = groupStatus(summary) === "Stopped";
  const alerts = status?.alert_list?.filter(
    (a) => a.group === id && (a.severity === "critical" || shownWarnings.includes(a.name)),
  );
  const faultHasAlert = alerts?.some((a) => a.name === "GroupDown" || a.name === "InstanceUnhealthy");
  if (query.data && hasStatus(query.error, 404))
    return (
      <Page title={id}>
        <Notice tone="info">
          This group was deleted. <To href={`/events?group=${id}`}>Show its events</To>
        </Notice>
      </Page>
    );
  return (
    <Loaded query={query}>
      {({ group = {}, decision }) => (
        <Page
          title={id}
          badges={
            <>
              <Status of={groupStatus(summary)} />
              <Hint>
                {summary.instances && `${summary.serving} of ${summary.instances} serving · `}
                {group.spec?.driver} · autonomy {policy.autonomy}
              </Hint>
            </>
          }
          actions={
            <>
              <Button size="xs" component={Link} href={`/groups/${id}/edit`}>
                {mayEdit ? "Edit" : "View spec"}
              </Button>
              <GroupActions group={group} />
            </>
          }
        >
          {summary.fault && !faultHasAlert && (
            <Notice tone={summary.serving ? "warn" : "bad"}>{currentFault(summary)}</Notice>
          )}
          {alerts?.map((a) => (
            <Notice
              key={`${a.name} ${a.node} ${a.subject}`}
              tone={a.severity === "critical" ? "bad" : "warn"}
              title={alertName(a.name)}
            >
              <Reason text={a.summary} />
              {a.name === "GroupDown" ? <DecisionFix group={group} decision={decision} /> : <AlertFix alert={a} />}
            </Notice>
          ))}
          {operations
            .filter((op) => op.state === "awaiting_approval")
            .map((op) => (
              <Notice key={op.id} tone="info" title={`A ${op.kind} is waiting for approval`}>
                <Text mb={6}>
                  <Reason text={op.reason} />
                </Text>
                <OperationActions operation={op} />
              </Notice>
            ))}
          {running && (
            <Notice tone="info">
              <Group justify="space-between" gap="xs">
                <Text>
                  <OperationLink operation={running} />{" "}
                  {running.state === "undoing" ? "is rolling back" : `is at step ${running.step}`}
                </Text>
                <OperationActions operation={running} />
              </Group>
            </Notice>
          )}
          <Holds holds={status?.holds?.filter((hold) => affects(hold, group))} />
          {group.stale && (
            <Notice tone="warn" title="This state is stale">
              The leader of the federation log is unreachable, so this page shows the last known state.
            </Notice>
          )}
          <Clients group={group} />
          {groupStatus(summary) !== "down" && (
            <ProtectionNotice
              protection={group.protection}
              fix={<ProtectionFix group={id} level={group.protection} />}
            />
          )}
          <div className="columns">
            <Stack>
              <Instances group={group} policy={policy} />
              <KeptFiles files={group.kept_files} warning={group.data_warning} />
              {/* After an instance has failed, its probes and logs matter more than the prediction. */}
              {!failed && !stopped && <Risk group={group} policy={policy} operations={operations} />}
              {!stopped && <Probes group={id} />}
              <Logs group={id} resources={group.resources} />
              {failed && <Risk group={group} policy={policy} operations={operations} />}
              <Remedies group={group} />
              <Panel title="Operations" actions={<To href={`/events?group=${id}`}>Events</To>}>
                <OperationTable operations={operations} empty="No operations yet." />
              </Panel>
            </Stack>
            <Stack>
              <Explanation group={group} summary={summary} decision={decision} />
              <Traffic group={group} />
              <Reads group={group} />
              <Protection group={group} />
              <Backups group={group} />
              <Secrets group={group} />
              {latest && <LatestOperation id={latest} />}
            </Stack>
          </div>
        </Page>
      )}
    </Loaded>
  );
}

function affects({ scope, name }: Message<"Hold">, { spec, resources = [] }: Message<"Group">): boolean {
  if (scope === "group") return name === spec?.id;
  if (scope === "node" || scope === "environment") return resources.some((r) => r[scope] === name);
  return scope === "fleet" || resources.some((r) => r.id === name);
}

function LatestOperation({ id }: { id: string }) {
  const query = useOperation(id);
  return (
    <Panel
      title="Latest operation"
      actions={query.data?.operation && <OperationLink operation={query.data.operation} />}
    >
      <Loaded query={query}>{(response) => <OperationTimeline {...response} />}</Loaded>
    </Panel>
  );
}
