// The buttons for guards and alerts, by their stable names. Those that need only time, or work on a host, have none.
import type { Message } from "../api/client";

export interface Fix {
  label: string;
  href: string;
  /** It leads to a change, so it is not offered to viewers. */
  changes?: boolean;
}

/** Opens one of the dialogs of GroupActions. */
const dialog = (group: string | undefined, name: string, label: string): Fix => ({
  label,
  href: `/groups/${group}?action=${encodeURIComponent(name)}`,
  changes: true,
});

const editor = (group: string | undefined, field: string, label: string): Fix => ({
  label,
  href: `/groups/${group}/edit?field=${field}`,
  changes: true,
});

const addStandby = (group?: string) => dialog(group, "Add standby", "Add a standby");
const drill = (group?: string) => dialog(group, "Drill", "Run a drill");
const operation = (id?: string): Fix => ({ label: "Open the operation", href: `/operations/${id}` });
const nodes: Fix = { label: "Show nodes", href: "/nodes" };
const environments: Fix = { label: "Show environments", href: "/environments" };
const cost: Fix = { label: "Show costs and hosts", href: "/cost" };
const datacenters: Fix = { label: "Show datacenters", href: "/datacenters" };

const dialogs: Record<string, string> = {
  switchover: "Switchover",
  failover: "Failover",
  failback: "Failback",
  migrate: "Migrate",
  restart: "Restart",
  remedy: "Remedy",
  drill: "Drill",
};

/** Opens the dialog that starts an operation manually. */
export function startFixes(group: string | undefined, kind = ""): Fix[] {
  if (kind === "pre-provision") return [addStandby(group)];
  return dialogs[kind] ? [dialog(group, dialogs[kind], `Review the ${kind}`)] : [];
}

/** The fixes for a guard that blocks an operation, whose kind may be unknown. */
export function guardFixes(guard: string | undefined, group: Message<"Group">, kind = ""): Fix[] {
  const { id, driver, policy, postgres, mysql, libvirt, external, systemd, writer_policy } = group.spec ?? {};
  const edit = (field: string, label: string) => editor(id, field, label);
  const replication = postgres ?? mysql;
  const singleVM = libvirt && writer_policy !== "multi";
  const members = external ? "external.endpoints" : systemd && "systemd.units";
  const rules = members ? edit(members, "Edit the members") : edit("standbys", "Edit the standby rules");
  const failoverAutonomy = edit("policy.autonomy_for.failover", "Change the failover autonomy");
  switch (guard) {
    case "autonomy":
      return [
        edit(policy?.autonomy_for?.[kind] ? `policy.autonomy_for.${kind}` : "policy.autonomy", "Change autonomy"),
      ];
    case "lease-proof":
      return [failoverAutonomy];
    case "acknowledged-writes":
      if (!replication) return [failoverAutonomy];
      return replication.sync ? [addStandby(id)] : [edit(`${driver}.sync`, "Require a synchronous standby")];
    case "synchrony":
      return [addStandby(id), edit(`${driver}.sync_policy`, "Change the sync policy")];
    case "destination":
    case "destination-ready":
    case "destination-healthier":
    case "destination-minimum":
      return singleVM ? [nodes] : [addStandby(id), rules];
    case "destination-capacity":
      return singleVM ? [nodes, edit("libvirt.migration.environments", "Edit the environments")] : [nodes];
    case "environment":
    case "failure-domain":
    case "in-time":
      return [rules];
    case "router":
      return [edit("listen.nodes", "Edit the routing nodes")];
    case "observers":
      return [edit("policy.on_failure.observers", "Change the observers"), nodes];
    case "prediction":
      return [edit("policy.prediction", "Turn on prediction")];
    case "cool-down":
      return [edit("policy.cool_down", "Change the cool-down")];
    case "window":
      return [edit("policy.windows", "Edit the time windows")];
    case "benefit":
      return [edit("policy.benefit", "Edit the cost of an outage")];
    case "spend":
      return [edit("policy.spend_limit", "Change the spend limit"), cost];
    case "release":
      return [edit("process.artifact", "Set the release")];
    case "drill-age":
      return [drill(id)];
    case "failover-backoff":
      return startFixes(id, "failover");
    case "operation":
      return group.operation ? [operation(group.operation)] : [];
    case "hold":
      return [{ label: "Show pauses and maintenance", href: "/" }];
    case "environment-approval":
    case "environment-evacuated":
    case "environment-capacity":
      return [environments];
    case "node-check":
    case "members":
      return [nodes];
    case "host-capacity":
    case "host-ready":
      return [cost];
    case "datacenter":
      return [datacenters];
    default:
      return [];
  }
}

/** The buttons for a next step of a diagnosis. */
export function stepFixes({ action, subject, guard, command }: Message<"NextStep">, group: Message<"Group">): Fix[] {
  const id = group.spec?.id;
  switch (action) {
    case "approve":
      return [operation(subject)];
    case "logs":
      return [
        { label: "Show the log", href: `/groups/${id}?show=logs${subject && subject !== id ? `&log=${subject}` : ""}` },
      ];
    case "describe":
      if (command?.startsWith("forestall operation ")) return [operation(subject)];
      return subject && subject !== id ? [{ label: `Open ${subject}`, href: `/groups/${subject}` }] : [];
  }
  const from = group.resources?.some((r) => r.id === subject) ? `&from=${subject}` : "";
  const start = startFixes(id, action).map((fix) => ({ ...fix, href: fix.href + from }));
  return start.length > 0 ? start : guardFixes(guard, group);
}

export function alertFixes({ name, group, node, subject }: Message<"Alert">): Fix[] {
  switch (name) {
    case "ApprovalWanted":
    case "OperationStuck":
      return [operation(subject)];
    case "GroupOverloaded":
    case "LimitForecast":
    case "LimitImminent":
    case "NearlyFull":
      return [{ label: "Show the forecast", href: group ? `/forecast?group=${group}` : "/forecast" }];
    case "AgentSilent":
    case "DuplicateAgent":
    case "FenceDeviceFailing":
    case "FilesKept":
    case "NodeAtRisk":
    case "NodeLost":
      return [node ? { label: `Open ${node}`, href: `/nodes/${node}` } : nodes];
    case "EnvironmentLost":
      return [environments];
    case "HostLost":
    case "HostOrphaned":
    case "ProviderFailing":
    case "ServiceLevelUnmet":
      return [cost];
    case "DatacenterUnreachable":
    case "FederationLeaderLost":
      return [datacenters];
  }
  if (!group) return [];
  switch (name) {
    case "Recommendation":
      return startFixes(group, subject);
    case "FailbackRecommended":
      return startFixes(group, "failback");
    case "NoStandbyReady":
      return [addStandby(group)];
    case "PredictionBlocked":
      return [drill(group)];
    case "ConfigRejected":
      return [editor(group, "", "Edit the spec")];
    case "SeriesMissing":
      return [editor(group, "metrics.path", "Edit the metrics")];
    case "ProbeInconclusive":
      return [editor(group, "probes", "Edit the probes")];
    case "RouteNotServed":
      return [
        editor(group, "listen.address", "Change the address"),
        { label: "Show the certificates", href: `/forecast?group=${group}` },
      ];
    default:
      return [];
  }
}
