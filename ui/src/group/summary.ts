import type { Message } from "../api/client";
import { isActive, isDown } from "../status";
import { standbyThresholds } from "./thresholds";

/** Derives from a group what ListGroupSummaries reports about it, so that both pages show the same status. */
export function summarize(group: Message<"Group">, policy: Message<"Policy">): Message<"GroupSummary"> {
  const { spec, state, resources = [], scores = [] } = group;
  if (group.deleting) return { state: "deleting" };
  if (state === "Stopped" || spec?.libvirt?.state === "stopped") return { state };
  const active = resources.filter(isActive);
  const worst =
    (active.length > 0 ? active : resources).findLast((r) => r.state === "Failed") ??
    active.findLast((r) => r.state === "Degraded");
  const lost = active.length === 0 && group.route?.endpoints ? "no instance is active" : undefined;
  return {
    state,
    instances: spec?.instances ?? 1,
    serving: active.filter((r) => !isDown(r)).length,
    fault: worst ? `${worst.id}: ${worst.reason ?? `health is ${worst.health}`}` : lost,
    score: scores
      .filter((s) => active.some((r) => r.id === s.resource))
      .sort((a, b) => (b.percent ?? 0) - (a.percent ?? 0))[0],
    preprovision: standbyThresholds(spec, policy)[0] ?? policy.preprovision,
  };
}
