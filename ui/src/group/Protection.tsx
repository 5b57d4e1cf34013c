import { Group, Text } from "@mantine/core";
import { ProtectionFix } from "../actions/fixes";
import type { Message } from "../api/client";
import { Hint, Notice, Panel, Status, Time, To } from "../components/basics";
import { Reason } from "../components/Reason";
import { isActive } from "../status";

function Level({ title, group, level }: { title: string; group?: string; level: Message<"ProtectionLevel"> }) {
  return (
    <div>
      <Group justify="space-between">
        <Text fw={600}>{title}</Text>
        <Status of={level.state} />
      </Group>
      <Text>
        <Reason text={level.reason} />
      </Text>
      {level.remedy && (
        <Text>
          Remedy: <Reason text={level.remedy} />
        </Text>
      )}
      <ProtectionFix group={group} level={level} />
      {level.checked_at && (
        <Hint>
          Checked at <Time at={level.checked_at} />
        </Hint>
      )}
    </div>
  );
}

export function Protection({ group: { protection, spec, resources } }: { group: Message<"Group"> }) {
  if (!protection?.state) return null;
  const { environment, reason, warning, exposure } = protection;
  const active = resources?.find(isActive)?.environment;
  return (
    <Panel title="Protection" actions={active && <To href={`/environments?lost=${active}`}>If {active} is lost</To>}>
      <Level title="Loss of the host" group={spec?.id} level={protection} />
      {environment && (
        <Level
          title="Loss of the environment"
          group={spec?.id}
          level={
            environment.reason === reason ? { state: environment.state, reason: "for the same reason" } : environment
          }
        />
      )}
      {exposure && <Text>Loss of the datacenter: {exposure}</Text>}
      {warning && <Notice tone="warn">{warning}</Notice>}
    </Panel>
  );
}
