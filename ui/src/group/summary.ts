import type { Message } from "../api/client";
import { isActive, specStops } from "../status";
import { standbyThresholds } from "./thresholds";

/** Returns a group in the form of its row in the overview, so that both pages show the same status. */
export function summarize(group: Message<"Group">, policy: Message<"Policy">): Message<"GroupSummary"> {
  const { spec, state, instances, serving = 0, fault, diagnosis, resources = [], scores = [] } = group;
  if (group.deleting) return { state: "deleting", diagnosis };
  if (specStops(group)) return { state: "Stopped", serving, diagnosis };
  const active = resources.filter(isActive);
  return {
    state,
    instances,
    serving,
    fault,
    diagnosis,
    score: scores
      .filter((s) => active.some((r) => r.id === s.resource))
      .sort((a, b) => (b.percent ?? 0) - (a.percent ?? 0))[0],
    preprovision: standbyThresholds(spec, policy)[0] ?? policy.preprovision,
  };
}
