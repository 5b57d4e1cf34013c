import { Group, NativeSelect, Text, Title } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { api, call, type Message } from "../api/client";
import { Hint, Loaded, Panel, To, useParam } from "../components/basics";
import { Reason } from "../components/Reason";
import { Chart, toLine } from "../components/Chart";
import { ResourceWatched } from "../components/Watched";
import { duration, quantity, seconds, unix } from "../format";
import { operationName } from "../operations";
import { signalName } from "../signals";
import { standbyThresholds } from "./thresholds";
import { TimeRange, useGroupHistory } from "./TimeRange";

interface Props {
  group: Message<"Group">;
  policy: Message<"Policy">;
  operations: Message<"Operation">[];
}

/** The Failure Score over time, and the metrics behind one resource's score. */
export function Risk({ group, policy, operations }: Props) {
  const [chosen, setChosen] = useParam("resource");
  const { history, series, range } = useGroupHistory(group);
  const resources = group.resources ?? [];
  const scoreOf = (id?: string) => group.scores?.find((s) => s.resource === id);
  const risk = (r: Message<"Resource">) =>
    Math.floor((scoreOf(r.id)?.percent ?? 0) / 10) + (r.state === "Active" ? 0.5 : 0);
  const resource = (resources.find((r) => r.id === chosen) ?? resources.toSorted((a, b) => risk(b) - risk(a))[0])?.id;
  return (
    <>
      <Panel
        title="Failure Score"
        actions={
          <Group>
            <To href={`/forecast?group=${group.spec?.id}`}>Forecast</To>
            <TimeRange />
          </Group>
        }
      >
        <Hint>
          The probability, in percent, of a failure within {duration(seconds(policy.horizon))}. Times are UTC.
        </Hint>
        <Loaded query={history}>
          {() =>
            series.length === 0 ? (
              <Hint>No scores in this period. They appear a few seconds after a resource starts.</Hint>
            ) : (
              <Chart
                name="Failure Score over time"
                unit="percent"
                height={200}
                range={range}
                lines={series
                  .filter((s) => s.signal === "score")
                  .map((s) => scoreLine(s, scoreOf(s.resource), range[1]))}
                levels={[
                  ...standbyThresholds(group.spec, policy).map((value) => ({
                    name: `Pre-provision at ${value}`,
                    value,
                  })),
                  { name: `Move at ${policy.activate}`, value: policy.activate ?? 0 },
                ]}
                marks={operations.map((op) => ({ name: operationName(op), time: unix(op.created_at) }))}
              />
            )
          }
        </Loaded>
      </Panel>
      {resource && (
        <Panel
          title="Contributing metrics"
          actions={
            <NativeSelect
              size="xs"
              aria-label="Resource"
              data={resources.map((r) => r.id ?? "")}
              value={resource}
              onChange={(event) => setChosen(event.target.value)}
            />
          }
        >
          <Metrics
            id={resource}
            score={scoreOf(resource)}
            series={series.filter((s) => s.resource === resource)}
            range={range}
          />
        </Panel>
      )}
      {resource && <ResourceWatched id={resource} />}
    </>
  );
}

/** The history holds the maximum of each interval. The line ends at the current score, which the rest of the page shows. */
function scoreLine(series: Message<"HistorySeries">, score: Message<"FailureScore"> | undefined, now: number) {
  const line = toLine(series);
  if (now - (line.times.at(-1) ?? 0) > 2 * seconds(series.step))
    return { ...line, times: [...line.times, now], values: [...line.values, null] };
  return score ? { ...line, values: line.values.with(-1, score.percent ?? 0) } : line;
}

/** Strips the detector from a signal name: "memory.data.level" is about "memory.data". */
const metricOf = (signal = "") => signal.replace(/\.\w+$/, "");

function Metrics({
  id,
  score,
  series,
  range,
}: {
  id: string;
  score?: Message<"FailureScore">;
  series: Message<"HistorySeries">[];
  range: [number, number];
}) {
  const query = useQuery({
    queryKey: ["resource", id],
    queryFn: () => call(api.GET("/v1/resources/{id}", { params: { path: { id } } })),
  });
  return (
    <Loaded query={query}>
      {({ evidence = [], resource }) => {
        const contributions = score?.why?.filter((c) => (c.percent ?? 0) >= 1) ?? [];
        // Without contributions, the metrics that came closest to their limit are shown.
        const usage = (s: Message<"HistorySeries">) => Math.max(...(s.values ?? [])) / (s.limit ?? Infinity);
        const others = series
          .filter((s) => s.limit)
          .filter((s, i, all) => all.findIndex((other) => metricOf(other.signal) === metricOf(s.signal)) === i)
          .sort((a, b) => usage(b) - usage(a));
        const shown: Message<"Contribution">[] = contributions.length > 0 ? contributions : others.slice(0, 2);
        return (
          <>
            {contributions.length === 0 && (
              <Hint>
                No metric is raising the score of {id}.{shown.length > 0 && " These came closest to their limits."}
              </Hint>
            )}
            <div className="tiles charts">
              {shown.map(({ signal, percent, reason }, i) => {
                const current = evidence.find((e) => e.signal === signal && e.vantage === resource?.node);
                const past = series.find((s) => s.signal === signal);
                return (
                  <div key={`${signal} ${i}`}>
                    <Group justify="space-between">
                      <Title order={3} title={signal}>
                        {signalName(signal)}
                      </Title>
                      {percent && <Text fw={600}>+{Math.round(percent)} points</Text>}
                    </Group>
                    {past && <MetricChart series={past} forecast={current?.to_limit} range={range} />}
                    <Hint>
                      <Reason text={reason ?? current?.reason} />
                    </Hint>
                  </div>
                );
              })}
            </div>
          </>
        );
      }}
    </Loaded>
  );
}

function MetricChart({
  series,
  forecast,
  range: [from, now],
}: {
  series: Message<"HistorySeries">;
  forecast?: Message<"Forecast">;
  range: [number, number];
}) {
  const { limit, unit } = series;
  const lines = [{ ...toLine(series), name: "Measured" }];
  const eta = limit ? seconds(forecast?.median) : 0;
  const ahead = Math.min(eta, 2 * (now - from));
  if (limit && eta > 0) {
    const value = series.values?.at(-1) ?? 0;
    lines.push({
      name: "At this rate",
      dashed: true,
      times: [now, now + ahead],
      values: [value, value + ((limit - value) * ahead) / eta],
    });
  }
  return (
    <Chart
      name={`${series.signal} over time`}
      height={150}
      hideLatest
      unit={unit}
      range={[from, now + ahead]}
      lines={lines}
      levels={limit ? [{ name: `Limit ${quantity(limit, unit)}`, value: limit }] : []}
    />
  );
}
