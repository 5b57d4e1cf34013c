import { Text } from "@mantine/core";
import { useState } from "react";
import { GroupLink, Hint, Panel } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { duration, quantity, unix } from "../format";
import { signalName } from "../signals";
import { ForecastChart } from "./ForecastChart";
import { forecastKey, ForecastStatus, historyOf, outlook, Owner, ownerOf, percentUsed, type Forecast } from "./parts";

type Props = { forecasts: Forecast[]; now: number };

const owner = {
  Of: { value: ownerOf, cell: (f: Forecast) => <Owner of={f} /> },
  Group: (f: Forecast) => <GroupLink id={f.group} />,
};

/** The series that are steady, or too new for a forecast. */
export function SteadySeries({ forecasts, now }: Props) {
  if (forecasts.length === 0) return null;
  return (
    <Panel title="Closest to their limits">
      <DataTable
        name="Steady series"
        compact
        filter={false}
        rows={forecasts}
        rowKey={forecastKey}
        empty=""
        columns={{
          Series: { value: (f) => signalName(f.series), cell: (f) => <Series forecast={f} /> },
          ...owner,
          Used: (f) => `${percentUsed(f)} of ${quantity(f.limit ?? 0, f.unit)}`,
          Status: {
            value: (f) => f.confidence ?? (f.horizon_seconds ? 0 : -1),
            cell: (f) => (
              <>
                <ForecastStatus of={f} now={now} /> {outlook(f, now)}
                {f.seeding_error && <Text className="failures">Cannot seed the history: {f.seeding_error}</Text>}
              </>
            ),
          },
          History: (f) => f.history_since && duration(historyOf(f)),
        }}
      />
    </Panel>
  );
}

/** The chart is drawn only while the row is open. */
function Series({ forecast: f }: { forecast: Forecast }) {
  const [open, setOpen] = useState(false);
  return (
    <details
      onToggle={(event) => setOpen(event.currentTarget.open)}
      style={open ? { width: "min(520px, 80vw)" } : undefined}
    >
      <summary title={f.series}>{signalName(f.series)}</summary>
      <Hint>{f.reason}</Hint>
      {open && <ForecastChart forecast={f} />}
    </details>
  );
}

export function ValidCertificates({ forecasts, now }: Props) {
  if (forecasts.length === 0) return null;
  return (
    <Panel title="Valid certificates">
      <DataTable
        name="Certificate list"
        compact
        filter={false}
        rows={forecasts}
        rowKey={forecastKey}
        empty=""
        columns={{
          Certificate: {
            value: (f) => f.series,
            cell: (f) => (
              <details style={{ overflowWrap: "anywhere" }}>
                <summary>{signalName(f.series)}</summary>
                <Hint>{f.reason}</Hint>
              </details>
            ),
          },
          ...owner,
          Expiry: { value: (f) => unix(f.expected), cell: (f) => outlook(f, now) },
        }}
      />
    </Panel>
  );
}
