import { Group, Text } from "@mantine/core";
import type { Message } from "../api/client";
import { Hint, Notice, Panel, Status, Time } from "../components/basics";

function Level({ title, level }: { title: string; level: Message<"ProtectionLevel"> }) {
  return (
    <div>
      <Group justify="space-between">
        <Text fw={600}>{title}</Text>
        <Status of={level.state} />
      </Group>
      <Text>{level.reason}</Text>
      {level.remedy && <Text>Remedy: {level.remedy}</Text>}
      {level.checked_at && (
        <Hint>
          Checked at <Time at={level.checked_at} />
        </Hint>
      )}
    </div>
  );
}

export function Protection({ protection }: { protection?: Message<"Protection"> }) {
  if (!protection?.state) return null;
  const { environment, reason, warning } = protection;
  return (
    <Panel title="Protection">
      <Level title="Loss of the host" level={protection} />
      {environment && (
        <Level
          title="Loss of the environment"
          level={
            environment.reason === reason ? { state: environment.state, reason: "for the same reason" } : environment
          }
        />
      )}
      {warning && <Notice tone="warn">{warning}</Notice>}
    </Panel>
  );
}
