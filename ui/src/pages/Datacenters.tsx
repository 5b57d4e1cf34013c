import { Anchor, Button, Text } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { Action, Confirm } from "../actions/Action";
import { api, call, type Message } from "../api/client";
import { inDatacenter, openDatacenter } from "../api/datacenter";
import { once } from "../api/queries";
import { GroupLink, Hint, Loaded, Notice, Page, Panel, Status } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { duration, quantity, seconds } from "../format";

export default function Datacenters() {
  const query = useQuery({ queryKey: ["federation"], queryFn: () => call(api.GET("/v1/federation")) });
  return (
    <Page title="Datacenters">
      <Loaded query={query}>
        {({ datacenter, datacenters, groups, warnings, feature_version }) => (
          <>
            {warnings?.map((warning) => (
              <Notice key={warning} tone="warn">
                {warning}
              </Notice>
            ))}
            <Panel title="Members">
              <DataTable
                name="Datacenter list"
                rows={datacenters}
                rowKey={(d) => d.name}
                empty="This cluster is not federated. Invite another one with forestall federation token NAME."
                columns={{
                  Datacenter: (d) => <b>{d.name}</b>,
                  Status: (d) => <Status of={d.reachable ? "connected" : "unreachable"} />,
                  Votes: (d) => (d.witness ? `${d.voters ?? 0} (witness)` : `${d.voters ?? 0} of ${d.servers} servers`),
                  "Feature version": (d) => d.feature_version ?? "Unknown",
                  "Shared environments": (d) => d.environments?.join(", "),
                  "Access here": (d) => (d.name === datacenter ? "This datacenter" : (d.access ?? "none")),
                  Actions: (d) => !d.witness && <Evacuate name={d.name ?? ""} cancel={!!d.evacuated} />,
                }}
              />
              {feature_version && (
                <Hint>{`Cross-site groups use feature version ${feature_version}. It rises when all members have a higher one.`}</Hint>
              )}
            </Panel>
            {datacenters
              ?.filter((d) => d.evacuated)
              .map((d) => (
                <Panel key={d.name} title={`Evacuation of ${d.name}`}>
                  <Steps datacenter={d.name ?? ""} steps={d.evacuation} />
                </Panel>
              ))}
            {datacenters && <CrossSiteGroups groups={groups} />}
            {datacenters
              ?.filter((d) => !d.witness)
              .map((d) => (
                <LocalGroups key={d.name} of={d} own={d.name === datacenter} />
              ))}
          </>
        )}
      </Loaded>
    </Page>
  );
}

function rpo(group: Message<"CrossSiteGroup">): string {
  if (group.rpo === "lag")
    return `About ${duration(seconds(group.lag))}, ${quantity(Number(group.lag_bytes ?? 0), "bytes")}`;
  if (group.rpo === "zero") return "Zero (synchronous)";
  return group.rpo === "none" ? "No managed data" : "Unknown";
}

function CrossSiteGroups({ groups }: { groups?: Message<"CrossSiteGroup">[] }) {
  return (
    <Panel title="Cross-site groups">
      <DataTable
        name="Cross-site group list"
        rows={groups}
        rowKey={(g) => g.id}
        empty="None yet. Add a standby rule with the environment DATACENTER.ENVIRONMENT to a group."
        columns={{
          Group: (g) => <GroupLink id={g.id} />,
          Owner: (g) => g.owners?.join(", ") ?? <Status of="none active" />,
          Epoch: (g) => g.epoch,
          Standbys: (g) => g.standbys?.join(", "),
          "Data loss if the owner fails (RPO)": rpo,
          Failover: (g) => (g.automatic_failover ? "Automatic" : `Manual: ${g.detail}`),
        }}
      />
    </Panel>
  );
}

const useLocalGroups = (name: string, enabled: boolean) =>
  useQuery({
    queryKey: ["datacenter-groups", name],
    queryFn: () =>
      call(api.GET("/v1/group-summaries", { params: { query: { page_size: 20 } }, headers: inDatacenter(name) })),
    enabled,
  });

function LocalGroups({ of: { name = "", reachable }, own }: { of: Message<"Datacenter">; own: boolean }) {
  const open = (path: string) => openDatacenter(own ? "" : name, path);
  const query = useLocalGroups(name, !!reachable);
  return (
    <Panel
      title={`Groups only in ${name}`}
      actions={
        <Button size="xs" variant="default" disabled={!reachable} onClick={() => open("/")}>
          Open {name}
        </Button>
      }
    >
      {reachable ? (
        <Loaded query={query}>
          {({ groups = [], total = 0 }) => (
            <>
              <DataTable
                name={`Group list of ${name}`}
                rows={groups}
                rowKey={(g) => g.id}
                empty="None."
                columns={{
                  Group: (g) => (
                    <Anchor component="button" onClick={() => open(`/groups/${g.id}`)}>
                      {g.id}
                    </Anchor>
                  ),
                  State: (g) => <Status of={g.state} />,
                  Driver: (g) => g.driver,
                  Nodes: (g) => g.nodes?.join(", "),
                }}
                filter={total === groups.length ? undefined : false}
              />
              {total > groups.length && <Hint>{`Open ${name} to see all ${total} groups.`}</Hint>}
            </>
          )}
        </Loaded>
      ) : (
        <Notice tone="bad">{name} is unreachable, so its groups cannot be shown.</Notice>
      )}
    </Panel>
  );
}

const evacuate = (datacenter: string, body: { reason?: string; validate_only?: boolean; cancel?: boolean }) =>
  call(api.POST("/v1/datacenters/{datacenter}:evacuate", { params: { path: { datacenter } }, body }));

function Evacuate({ name, cancel }: { name: string; cancel: boolean }) {
  return (
    <Action name={cancel ? "End evacuation" : "Evacuate"} subject={name}>
      <Confirm run={({ reason }) => evacuate(name, { reason, cancel })}>
        {cancel ? (
          <Text>A running move is rolled back. Groups that have moved stay where they are.</Text>
        ) : (
          <EvacuationPlan name={name} />
        )}
      </Confirm>
    </Action>
  );
}

function EvacuationPlan({ name }: { name: string }) {
  const plan = useQuery({
    queryKey: ["evacuation", name],
    queryFn: () => evacuate(name, { validate_only: true }),
    ...once,
  });
  return <Loaded query={plan}>{({ steps }) => <Steps datacenter={name} steps={steps} />}</Loaded>;
}

function Steps({ datacenter, steps = [] }: { datacenter: string; steps?: Message<"EvacuationStep">[] }) {
  // A server lists only the groups that stay in its own datacenter.
  const listed = steps.some((s) => s.state === "stays");
  const local = useLocalGroups(datacenter, !listed);
  const { groups = [], total = 0 } = local.data ?? {};
  return (
    <>
      <DataTable
        name="Evacuation steps"
        rows={steps}
        rowKey={(s) => s.group}
        empty="No cross-site group uses this datacenter."
        columns={{ Group: (s) => <b>{s.group}</b>, State: (s) => <Status of={s.state} />, Detail: (s) => s.detail }}
      />
      {!listed && total > 0 && (
        <Notice tone="warn" title={`These groups stay in ${datacenter}`}>
          {groups.map((g) => g.id).join(", ")}
          {total > groups.length && ` and ${total - groups.length} more`}. Their specs name no other datacenter.
        </Notice>
      )}
      {!listed && local.error && (
        <Notice tone="warn" title={`Groups that are only in ${datacenter} stay there, but cannot be listed`}>
          {local.error.message}
        </Notice>
      )}
    </>
  );
}
