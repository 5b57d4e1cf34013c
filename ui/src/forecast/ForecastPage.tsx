import { Button } from "@mantine/core";
import { useForecasts } from "../api/queries";
import { Hint, Loaded, Notice, Page, useParam } from "../components/basics";
import { Pager, pageSize } from "../components/DataTable";
import { AccuracyPanel } from "./AccuracyPanel";
import { ForecastCard } from "./ForecastCard";
import { allClear, forecastKey, historyOf, isDate, type Forecast } from "./parts";
import { SteadySeries, ValidCertificates } from "./SteadyTables";

const isSteady = (f: Forecast) => f.status === "steady";

export default function ForecastPage() {
  const [group, setGroup] = useParam("group");
  const [skip, setSkip] = useParam("offset");
  const offset = Number(skip) || 0;
  const query = useForecasts({ group, all: true, charts: true, offset, page_size: pageSize });
  const first = useForecasts({ group, page_size: 1 }).data; // only a first page has the accuracy
  const now = query.dataUpdatedAt / 1000;
  const showAll = (
    <Button size="xs" variant="default" onClick={() => setGroup("")}>
      Show all groups
    </Button>
  );
  return (
    <Page title={group ? `Forecast for ${group}` : "Forecast"} actions={group && showAll}>
      <Loaded query={query}>
        {({ forecasts = [], total = 0 }) => (
          <>
            {total === 0 ? (
              <Hint>
                No forecasts yet. An agent reports them 10 s after its start, and a group needs a running instance.
              </Hint>
            ) : (
              offset === 0 && forecasts.every(isSteady) && <Notice tone="plain" title={allClear(forecasts)} />
            )}
            {forecasts
              .filter((f) => !isSteady(f))
              .map((f) => (
                <ForecastCard key={forecastKey(f)} forecast={f} now={now} />
              ))}
            <SteadySeries forecasts={forecasts.filter((f) => isSteady(f) && !isDate(f))} now={now} />
            {!forecasts.every(isDate) &&
              forecasts.every((f) => isDate(f) || (historyOf(f) < 2 * 86_400 && !f.seeding_error)) && (
                <Hint>
                  Slow trends and daily peaks need days of history. To start from existing data, set
                  monitoring.prometheus in a group&apos;s spec.
                </Hint>
              )}
            <ValidCertificates forecasts={forecasts.filter((f) => isSteady(f) && isDate(f))} now={now} />
            <Pager offset={offset} total={total} onChange={(next) => setSkip(String(next))} />
            {total > 0 && first && <AccuracyPanel accuracy={first.accuracy} models={first.models} />}
          </>
        )}
      </Loaded>
    </Page>
  );
}
