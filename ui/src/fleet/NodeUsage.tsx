import { SegmentedControl, SimpleGrid, Stack } from "@mantine/core";
import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { api, call } from "../api/client";
import { Hint, Loaded, Panel, useParam } from "../components/basics";
import { Chart, toLine } from "../components/Chart";
import { quantity, unix } from "../format";
import { Meter, type Node } from "./parts";

const windows = new Map([
  ["15m", 900],
  ["3h", 10_800],
  ["24h", 86_400],
]);

const bytes = (used = 0, total = 0) => ({
  used,
  total,
  text: `${quantity(used, "bytes")} of ${quantity(total, "bytes")}`,
});

export function NodeUsage({ node: { id = "", usage = {} } }: { node: Node }) {
  const [window, setWindow] = useParam("window");
  const span = windows.get(window) ?? 900;
  const history = useQuery({
    queryKey: ["node-history", id, span],
    queryFn: () =>
      call(api.GET("/v1/nodes/{node}/history", { params: { path: { node: id }, query: { window: `${span}s` } } })),
    placeholderData: keepPreviousData,
    refetchInterval: 10_000,
  });
  const meters = [
    {
      name: "CPU",
      signal: "host.cpu.busy",
      used: usage.cpu,
      total: usage.cpu === undefined ? 0 : 1,
      text: quantity(usage.cpu ?? 0, "ratio"),
    },
    { name: "Memory", signal: "host.memory.used", ...bytes(usage.memory_bytes, usage.memory_total_bytes) },
    { name: "Disk", signal: "host.disk.used", ...bytes(usage.disk_bytes, usage.disk_total_bytes) },
  ];
  return (
    <Panel
      title="Usage"
      actions={
        <SegmentedControl
          size="xs"
          aria-label="Time range"
          data={[...windows.keys()]}
          value={window || "15m"}
          onChange={setWindow}
        />
      }
    >
      <Loaded query={history}>
        {({ series, at }) => (
          <SimpleGrid cols={{ base: 1, md: 3 }} spacing="xl">
            {meters.map(({ name, signal, used, total, text }) => {
              const past = series?.find((s) => s.signal === signal);
              return (
                <Stack key={name} gap="xs">
                  <Meter
                    name={`${name} used`}
                    used={used}
                    total={total}
                  >{`${name}: ${total ? text : "not reported"}`}</Meter>
                  {past ? (
                    <Chart
                      name={`${name} over time`}
                      hideLatest
                      lines={[{ ...toLine(past), name }]}
                      unit={past.unit}
                      range={[unix(at) - span, unix(at)]}
                      levels={[{ name: "Total", value: past.limit ?? 0 }]}
                      height={160}
                    />
                  ) : (
                    <Hint>No history in this time range.</Hint>
                  )}
                </Stack>
              );
            })}
          </SimpleGrid>
        )}
      </Loaded>
    </Panel>
  );
}
