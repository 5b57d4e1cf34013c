import { SimpleGrid, Text } from "@mantine/core";
import { Link } from "wouter";
import { useStatus, useSummaries } from "../api/queries";
import { pageSize } from "../components/DataTable";

interface TotalProps {
  name: string;
  value?: number;
  /** The color of a value above zero. */
  tone?: "bad" | "warn";
  href: string;
  of?: number;
}

function Total({ name, value, tone, href, of }: TotalProps) {
  const Tile = href.startsWith("#") ? "a" : Link;
  return (
    <Tile href={href} className={`total ${value && tone ? `tone-${tone}` : "neutral"}`}>
      <Text className="total-name">{name}</Text>
      <Text fz={24} lh={1.2} fw={700}>
        {value ?? "–"}
        {of !== undefined && (
          <Text span size="sm" fz="sm" fw={400}>
            {" "}
            of {of}
          </Text>
        )}
      </Text>
    </Tile>
  );
}

/** The same query as the unfiltered table, so that both share one request. */
export const useGroupTotals = () =>
  useSummaries({ search: "", unprotected: false, order_by: "", offset: 0, page_size: pageSize }).data;

export function Totals({ unprotected }: { unprotected?: number }) {
  const cluster = useStatus().data;
  const groups = useGroupTotals();
  const { alert_list: alerts = [], nodes = 0, nodes_connected: connected } = cluster ?? {};
  return (
    <SimpleGrid cols={{ base: 3, sm: 6 }} spacing="xs">
      <Total name="Down" value={groups && (groups.down ?? 0)} tone="bad" href="/?order=state" />
      <Total name="Degraded" value={groups && (groups.degraded ?? 0)} tone="warn" href="/?order=state" />
      <Total
        name="Alerts firing"
        value={cluster && alerts.length}
        tone={alerts.some((a) => a.severity === "critical") ? "bad" : "warn"}
        href="#alerts"
      />
      <Total
        name="Nodes offline"
        value={connected === undefined ? undefined : nodes - connected}
        of={cluster && nodes}
        tone="bad"
        href="/nodes"
      />
      <Total name="No automatic failover" value={unprotected} href="/?unprotected=1" />
      <Total name="All groups" value={cluster && (cluster.groups ?? 0)} href="/" />
    </SimpleGrid>
  );
}
