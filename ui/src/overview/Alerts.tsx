import { Anchor, Box, Group, Text } from "@mantine/core";
import { AlertFix } from "../actions/fixes";
import type { Message } from "../api/client";
import { GroupLink, Panel, Status, Time } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { Reason } from "../components/Reason";
import { alertName } from "../format";

type Alert = Message<"Alert">;

const keyOf = (a: Alert) => [a.name, a.group, a.node, a.subject].join();

const criticalFirst = (alerts: Alert[] = []) =>
  alerts.toSorted((a, b) => Number(b.severity === "critical") - Number(a.severity === "critical"));

/** Hidden in the single-column layout, where it would follow the full list. */
export function TopAlerts({ alerts }: { alerts?: Alert[] }) {
  if (!alerts?.length) return null;
  return (
    <Box visibleFrom="md">
      <Panel
        title="Top alerts"
        actions={
          <Anchor href="#alerts" size="sm" fw={600}>
            Show all
          </Anchor>
        }
      >
        {criticalFirst(alerts)
          .slice(0, 4)
          .map((a) => (
            <div key={keyOf(a)}>
              <Group gap="xs">
                <Status of={a.severity} />
                <Text fw={600}>{alertName(a.name)}</Text>
                <GroupLink id={a.group} />
              </Group>
              <Text lineClamp={2}>{a.summary}</Text>
            </div>
          ))}
      </Panel>
    </Box>
  );
}

export function Alerts({ alerts }: { alerts?: Alert[] }) {
  return (
    <DataTable
      name="Firing alerts"
      rows={criticalFirst(alerts)}
      rowKey={keyOf}
      empty="No alert is firing."
      columns={{
        Severity: (a) => <Status of={a.severity} />,
        Alert: (a) => a.name,
        Group: (a) => <GroupLink id={a.group} />,
        Summary: {
          cell: (a) => (
            <>
              <Reason text={a.summary} />
              <AlertFix alert={a} />
            </>
          ),
          value: (a) => a.summary,
        },
        Since: (a) => <Time at={a.since} />,
      }}
    />
  );
}
