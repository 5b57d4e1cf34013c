import { Button, Stack, Text } from "@mantine/core";
import { Link } from "wouter";
import { ProtectionFix } from "../actions/fixes";
import { GroupActions } from "../actions/GroupActions";
import { Holds } from "../actions/holds";
import { hasStatus, type Message } from "../api/client";
import { useDrivers, useGroup, useHasRole, useOperation, useOperations, useStatus } from "../api/queries";
import { Hint, Loaded, Notice, Page, Panel, Status, To } from "../components/basics";
import { KeptFiles } from "../components/KeptFiles";
import { OperationTimeline } from "../components/OperationTimeline";
import { ProtectionNotice } from "../components/Plan";
import { Reason } from "../components/Reason";
import { isRoutineDrill } from "../operations";
import { OperationLink, OperationTable } from "../pages/Operations";
import { diagnosisOf, groupStatus, servingCount } from "../status";
import { Backups } from "./Backups";
import { Clients } from "./Clients";
import { Decision } from "./Decision";
import { Diagnosis } from "./Diagnosis";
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

export default function GroupPage({ id }: { id: string }) {
  const query = useGroup(id);
  const status = useStatus().data;
  const operations = useOperations({ group: id }).data ?? [];
  const policy = { ...useDrivers().data?.default_policy, ...query.data?.group?.spec?.policy };
  const mayEdit = useHasRole("operator");
  const notable = operations.filter((op) => !isRoutineDrill(op));
  const latest = query.data?.group?.operation ?? notable[0]?.id;
  const open = operations.filter((op) => ["running", "undoing", "awaiting_approval"].includes(op.state ?? ""));
  const summary = summarize(query.data?.group ?? {}, policy);
  const failed = summary.state === "Failed";
  const stopped = groupStatus(summary) === "Stopped";
  const diagnosis = diagnosisOf(summary);
  const hasBanner = diagnosis.severity || diagnosis.response || open.length > 0;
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
                {summary.instances && `${servingCount(summary)} serving · `}
                {group.spec?.driver} · autonomy {policy.autonomy} · <To href={`/groups/${id}/incident`}>Incidents</To>
              </Hint>
            </>
          }
          actions={
            <>
              <Button size="xs" variant="default" component={Link} href={`/groups/${id}/edit`}>
                {mayEdit ? "Edit" : "View spec"}
              </Button>
              <GroupActions group={group} />
            </>
          }
        >
          {hasBanner && <Diagnosis group={group} diagnosis={diagnosis} operations={open} />}
          <Holds holds={status?.holds?.filter((hold) => affects(hold, group))} />
          {group.stale && (
            <Notice tone="warn" title="This state is stale">
              The leader of the federation log is unreachable, so this page shows the last known state.
            </Notice>
          )}
          <Clients group={group} />
          {!diagnosis.severity && (
            <ProtectionNotice
              protection={group.protection}
              fix={<ProtectionFix group={id} level={group.protection} />}
            />
          )}
          <div className="columns">
            <Stack>
              <Instances group={group} policy={policy} />
              {/* After an instance has failed, its probes and logs matter more than the prediction. */}
              {!failed && !stopped && <Risk group={group} policy={policy} operations={notable} />}
              {!stopped && <Probes group={id} />}
              <Logs group={id} resources={group.resources} />
              {failed && <Risk group={group} policy={policy} operations={notable} />}
              <KeptFiles files={group.kept_files} warning={group.data_warning} />
              <Remedies group={group} />
              {decision && <Decision group={group} decision={decision} />}
              <Panel title="Operations" actions={<To href={`/events?group=${id}`}>Events</To>}>
                <OperationTable operations={operations} empty="No operations yet." />
              </Panel>
            </Stack>
            <Stack>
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
      <Loaded query={query}>
        {(response) => (
          <>
            {response.operation?.error && (
              <Text style={{ overflowWrap: "anywhere" }}>
                <Reason text={response.operation.error} />
              </Text>
            )}
            <OperationTimeline {...response} />
          </>
        )}
      </Loaded>
    </Panel>
  );
}
