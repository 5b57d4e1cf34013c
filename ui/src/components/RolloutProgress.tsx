import { Progress, Text } from "@mantine/core";
import type { Message } from "../api/client";
import { Notice } from "./basics";

export const instancesUpdated = ({ updated = 0, total = 0 }: Message<"RolloutProgress">) =>
  `${updated} of ${total} instances updated`;

/** How much of its group a rollout has updated. Other operations show nothing. */
export function RolloutProgress({ operation }: { operation: Message<"Operation"> }) {
  const { progress, ended_at: ended } = operation;
  if (!progress) return null;
  const { updated = 0, total = 1, paused, reverting } = progress;
  return (
    <>
      <Text>
        {instancesUpdated(progress)}
        {paused && !ended && "; pausing"}
      </Text>
      <Progress aria-label="Updated instances" value={(100 * updated) / total} />
      {reverting && !ended && (
        <Notice tone="warn" title="Returning to the old version">
          {reverting}
        </Notice>
      )}
    </>
  );
}
