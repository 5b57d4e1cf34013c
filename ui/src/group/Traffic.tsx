import { Group, Progress, Text } from "@mantine/core";
import type { Message } from "../api/client";
import { Hint, Notice, Panel } from "../components/basics";
import { isDown } from "../status";

export function Traffic({ group }: { group: Message<"Group"> }) {
  // Such a resource keeps its weight in the route until another one takes over.
  const down = (id?: string) => group.resources?.find((r) => r.id === id && isDown(r))?.state;
  const { endpoints, listen = group.spec?.listen } = group.route ?? {};
  const total = endpoints?.reduce((sum, e) => sum + (down(e.resource) ? 0 : (e.weight ?? 0)), 0);
  const share = (weight: number) => (total ? Math.round((100 * weight) / total) : 0);
  const protocol = listen?.protocol === "detect" ? "gRPC detected" : listen?.protocol;
  return (
    <Panel title="Traffic shares" actions={<Hint>{[listen?.address, protocol].filter(Boolean).join(" · ")}</Hint>}>
      {endpoints?.map(({ resource, weight = 0, draining, mirror }) => (
        <div key={resource}>
          <Group justify="space-between">
            <Text>
              {resource}
              {draining && " (draining)"}
              {mirror && " (mirrored requests)"}
            </Text>
            <Text fw={600}>{down(resource) ? `${down(resource)}, not serving` : `${share(weight)}%`}</Text>
          </Group>
          <Progress aria-label={`Traffic to ${resource}`} value={down(resource) ? 0 : share(weight)} />
        </div>
      )) ?? <Hint>No resource is receiving traffic.</Hint>}
      {group.lost_weights?.map((lost) => (
        <Hint key={`${lost.node} ${lost.resource}`}>
          The router on {lost.node} reduced the weight of {lost.resource} by {Math.round(lost.percent ?? 0)}%:{" "}
          {lost.why}
        </Hint>
      ))}
      {group.route_faults?.map((fault) => (
        <Notice key={fault.node} tone="warn" title={`Not routed on ${fault.node}`}>
          {fault.error}
        </Notice>
      ))}
    </Panel>
  );
}
