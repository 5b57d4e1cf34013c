import { Group, Stack, Text } from "@mantine/core";
import { useForecasts } from "../api/queries";
import { Hint, Loaded, Panel, To } from "../components/basics";
import { signalName } from "../signals";
import { Outlook } from "./Outlook";
import { allClear, forecastKey, ForecastStatus, isDate, Owner, percentUsed } from "./parts";

/** The Overview's summary: the most urgent series, or else the fullest. */
export function ForecastPanel() {
  const query = useForecasts({ all: true, page_size: 3 });
  const now = query.dataUpdatedAt / 1000;
  return (
    <Panel title="Forecast" actions={<To href="/forecast">Show all</To>}>
      <Loaded query={query}>
        {({ forecasts = [] }) => (
          <>
            {forecasts.length === 0 && <Hint>No agent has reported yet.</Hint>}
            {forecasts[0]?.status === "steady" && <Hint>{allClear(forecasts)}. Closest to their limits:</Hint>}
            {forecasts.map((f) => (
              <Stack key={forecastKey(f)} gap={2}>
                <Group gap="0 8px" justify="space-between">
                  <Text fw={600} title={f.series}>
                    {signalName(f.series)}
                  </Text>
                  <ForecastStatus of={f} now={now} />
                </Group>
                <Hint>
                  <Owner of={f} />
                  {!isDate(f) && `: ${percentUsed(f)} used`}
                </Hint>
                {f.expected && (
                  <Text>
                    <Outlook forecast={f} now={now} />
                  </Text>
                )}
              </Stack>
            ))}
          </>
        )}
      </Loaded>
    </Panel>
  );
}
