import type { Message } from "../api/client";
import { useHistorySince } from "../api/queries";
import { Panel } from "../components/basics";
import { Chart } from "../components/Chart";
import { groupTraffic } from "../components/groupTraffic";
import { unix } from "../format";

/** Requests and errors around an incident. It is omitted if the history has none for that period. */
export function IncidentChart({ incident: { group = "", began, ended } }: { incident: Message<"Incident"> }) {
  const from = unix(began) - 60;
  const { series = [], at } = useHistorySince(group, from).data ?? {};
  const end = unix(ended ?? at);
  const until = Math.min(end + 60, unix(at));
  const requests = { ...groupTraffic(series, "router.requests", unix(at)), name: "Requests" };
  const errors = { ...groupTraffic(series, "router.errors", unix(at)), name: "Errors", failures: true };
  if (!requests.times.some((time, i) => requests.values[i] && time >= from && time <= until)) return null;
  return (
    <Panel title="Requests and errors">
      <Chart
        name="Requests and errors over time"
        unit="per_second"
        height={160}
        hideLatest
        range={[from, until]}
        lines={[requests, errors]}
        interval={{ name: "Incident", from: unix(began), until: end }}
      />
    </Panel>
  );
}
