import type { Message } from "../api/client";

/** The scores at which the group's rules create a standby, lowest first. A rule's own score replaces the policy's. */
export function standbyThresholds({ standbys = [], kind }: Message<"GroupSpec"> = {}, policy: Message<"Policy">) {
  const scores = standbys
    .filter(({ when }) => !when?.always && (!when?.kind || when.kind === kind))
    .map(({ when }) => when?.score ?? policy.preprovision ?? 0);
  return [...new Set(scores)].sort((a, b) => a - b);
}
