import { Text } from "@mantine/core";
import type { Message } from "../api/client";
import { Hint, Loaded, Panel } from "../components/basics";
import { groupTraffic } from "../components/groupTraffic";
import { RouterCharts } from "../components/RouterCharts";
import { TimeRange, useGroupHistory } from "./TimeRange";

export function Clients({ group }: { group: Message<"Group"> }) {
  const { history, series, range } = useGroupHistory(group);
  const protocol = (group.route?.listen ?? group.spec?.listen)?.protocol ?? "tcp";
  // The demand is measured at the instances, so it is too low while they do not serve.
  const load = group.serving && (
    <>
      {group.load?.summary && <Text size="sm">Load: {group.load.summary}.</Text>}
      {group.load?.scaling && <Text size="sm">Scaling: {group.load.scaling}.</Text>}
    </>
  );
  if (!group.spec?.listen) return group.load ? <Panel title="Client traffic">{load}</Panel> : null;
  return (
    <Panel title="Client traffic" actions={<TimeRange />}>
      <Loaded query={history}>
        {() =>
          series.some((s) => s.signal === "router.requests") ? (
            <>
              <RouterCharts range={range} lines={(signal) => [groupTraffic(series, signal, range[1])]} />
              {["tcp", "postgres"].includes(protocol) && (
                <Hint>With protocol {protocol}, each connection counts as one request.</Hint>
              )}
            </>
          ) : (
            <Hint>The routers reported no requests in this period.</Hint>
          )
        }
      </Loaded>
      {load}
    </Panel>
  );
}
