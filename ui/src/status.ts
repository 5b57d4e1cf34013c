import type { Message } from "./api/client";

type Summary = Message<"GroupSummary">;

/** A group's one status. "down" and "degraded" follow the rules of the server's totals. */
export function groupStatus({ state, instances, serving = 0, fault, score, preprovision = Infinity }: Summary) {
  if (!instances) return serving ? "stopping" : state; // stopped, being deleted, or reported by an older server
  if (serving === 0) return fault ? "down" : "pending";
  if (fault || serving < instances) return "degraded";
  if ((score?.percent ?? 0) >= preprovision) return "at risk";
  return state === "Active" ? "healthy" : state;
}

/** A fault is recorded when the health changes. While a failure is forecast, this returns the current forecast. */
export function currentFault({ state, fault, score }: Summary) {
  const forecast = state === "Degraded" && score?.to_failure && !score.stale && score.why?.[0]?.reason;
  return fault && forecast ? `${score.resource}: ${forecast}` : fault;
}

export const specStops = ({ spec }: Message<"Group">) => (spec?.state ?? spec?.libvirt?.state) === "stopped";

export const isActive = ({ role }: Message<"Resource">) => role === "serving" || role === "writer";

export const isDown = ({ state }: Message<"Resource">) => state === "Failed" || state === "Stopped";
