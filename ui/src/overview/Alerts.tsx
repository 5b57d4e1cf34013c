import { Group, Text } from "@mantine/core";
import { AlertFix } from "../actions/fixes";
import type { Message } from "../api/client";
import { GroupLink, Status, Time } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { Reason } from "../components/Reason";
import { alertName } from "../format";

export function Alerts({ alerts = [] }: { alerts?: Message<"Alert">[] }) {
  return (
    <div className="plain-list">
      <DataTable
        name="Firing alerts"
        perPage={5}
        rows={alerts.toSorted((a, b) => Number(b.severity === "critical") - Number(a.severity === "critical"))}
        rowKey={(a) => [a.name, a.group, a.node, a.subject].join()}
        empty="No alert is firing."
        columns={{
          Alert: {
            value: (a) => [a.severity, a.name, alertName(a.name), a.group, a.current ?? a.summary].join(" "),
            cell: (a) => (
              <>
                <Group gap="0 8px">
                  <Status of={a.severity} />
                  <Text fw={600} title={a.name}>
                    {alertName(a.name)}
                  </Text>
                  <GroupLink id={a.group} />
                </Group>
                <Reason text={a.current ?? a.summary} />
                <Text size="xs" c="dimmed">
                  Since <Time at={a.since} />
                </Text>
                <AlertFix alert={a} />
              </>
            ),
          },
        }}
      />
    </div>
  );
}
