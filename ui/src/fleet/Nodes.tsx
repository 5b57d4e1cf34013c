import { Group, Text } from "@mantine/core";
import { Drain } from "../actions/drain";
import { EnvironmentNotices } from "../actions/environments";
import { Holds, SetHold } from "../actions/holds";
import { useStatus } from "../api/queries";
import { Loaded, NodeLink, Page, Panel, Status } from "../components/basics";
import { Checks } from "../components/Checks";
import { DataTable } from "../components/DataTable";
import { AddHosts } from "./AddHosts";
import { EnvironmentLink, fencingOf, labelsOf, statusOf, useNodes } from "./parts";

const percent = (used = 0, total = 0) => total > 0 && `${Math.round((100 * used) / total)}%`;

export default function Nodes() {
  const query = useNodes();
  const holds = useStatus().data?.holds;
  return (
    <Page title="Nodes">
      <EnvironmentNotices />
      <Holds holds={holds?.filter((hold) => hold.scope === "node" || hold.scope === "environment")} />
      <Panel title="Agents" actions={<AddHosts />}>
        <Loaded query={query}>
          {({ nodes }) => (
            <DataTable
              name="Node list"
              compact
              rowKey={(n) => n.id}
              rows={nodes?.toSorted((a, b) => Number(!!a.connected) - Number(!!b.connected))}
              empty="No agent has joined. Use Add hosts to get the command for a host."
              columns={{
                Node: (n) => (
                  <>
                    <NodeLink id={n.id} />
                    <Text size="xs" c="dimmed">
                      {[n.address, labelsOf(n)].filter(Boolean).join(" · ")}
                    </Text>
                  </>
                ),
                Status: (n) => <Status of={statusOf(n, holds)} />,
                Score: (n) => n.risk && (n.risk.percent ?? 0),
                Environment: (n) => <EnvironmentLink>{n.environment}</EnvironmentLink>,
                "Slots used": (n) => `${n.used_slots ?? 0} of ${n.slots}`,
                CPU: ({ usage }) => usage?.cpu !== undefined && percent(usage.cpu, 1),
                Memory: ({ usage }) => percent(usage?.memory_bytes, usage?.memory_total_bytes),
                Disk: ({ usage }) => percent(usage?.disk_bytes, usage?.disk_total_bytes),
                Fencing: fencingOf,
                Version: (n) => n.version?.split(" ")[0],
                Actions: (n) => (
                  <Group gap="xs" wrap="nowrap">
                    <SetHold mode="maintenance" scope="node" name={n.id} />
                    <Drain environment={n.environment ?? ""} node={n.id} />
                  </Group>
                ),
              }}
            />
          )}
        </Loaded>
      </Panel>
      <Checks />
    </Page>
  );
}
