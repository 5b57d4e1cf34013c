import { Group, Text } from "@mantine/core";
import type { Message } from "../api/client";
import { Hint, Panel } from "../components/basics";

function stateOf({ served_by = [], excluded_by = [] }: Message<"ReadEndpoint">) {
  if (served_by.length === 0) return "excluded";
  return excluded_by.length === 0 ? "serving" : `excluded on ${excluded_by.join(", ")}`;
}

export function Reads({ group }: { group: Message<"Group"> }) {
  const address = group.spec?.listen?.read_only?.address;
  const checks = group.spec?.role_checks?.address;
  if (!address && !checks) return null;
  return (
    <Panel title="Reads" actions={<Hint>{address}</Hint>}>
      {group.reads?.map((endpoint) => (
        <div key={endpoint.resource}>
          <Group justify="space-between">
            <Text>{endpoint.resource}</Text>
            <Text fw={600}>
              {stateOf(endpoint)}, {endpoint.open ?? 0} open
            </Text>
          </Group>
          {endpoint.reason && <Hint>{endpoint.reason}</Hint>}
        </div>
      ))}
      {address && !group.reads?.some((e) => e.served_by?.length) && <Hint>No resource is receiving readers.</Hint>}
      {checks && <Hint>Role checks at {checks} on each node with a copy.</Hint>}
    </Panel>
  );
}
