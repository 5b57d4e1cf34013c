import { Group, Progress, Text } from "@mantine/core";
import type { Message } from "../api/client";
import { Hint, Status } from "./basics";

export interface Thresholds {
  preprovision?: number;
  activate?: number;
}

export function Score({ score, thresholds }: { score?: Message<"FailureScore">; thresholds: Thresholds }) {
  if (!score) return <Hint>No score yet</Hint>;
  const percent = score.percent ?? 0;
  const { preprovision = Infinity, activate = Infinity } = thresholds;
  return (
    <Group gap="xs" wrap="nowrap">
      <Text fw={700} w={28} className="nowrap" ta="right">
        {Math.round(percent)}
      </Text>
      <Progress
        aria-label={`Failure Score of ${score.resource}`}
        value={percent}
        flex={1}
        miw={60}
        color={percent >= activate ? "red" : percent >= preprovision ? "orange" : "gray"}
      />
      {score.stale && <Status of="stale" />}
    </Group>
  );
}
