import type { Message } from "./api/client";

type Summary = Message<"GroupSummary">;

/** A group's one status. "down" and "degraded" follow the rules of the server's totals. */
export function groupStatus({ state, instances, serving = 0, fault, score, preprovision = Infinity }: Summary) {
  if (!instances) return state; // stopped, being deleted, or reported by an older server
  if (serving === 0) return fault ? "down" : "pending";
  if (fault || serving < instances) return "degraded";
  if ((score?.percent ?? 0) >= preprovision) return "at risk";
  return state === "Active" ? "healthy" : state;
}

/** A fault is recorded when the health changes. If it quotes a score, this returns the score's current reason. */
export function currentFault({ fault, score }: Summary) {
  if (!score || !fault?.includes(": score ")) return fault;
  return `${score.resource}: ${score.why?.[0]?.reason ?? "its Failure Score was high recently"}`;
}

export const isActive = ({ role }: Message<"Resource">) => role === "serving" || role === "writer";

export const isDown = ({ state }: Message<"Resource">) => state === "Failed" || state === "Stopped";
