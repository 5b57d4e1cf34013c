import { SegmentedControl } from "@mantine/core";
import type { Message } from "../api/client";
import { useHistory } from "../api/queries";
import { useParam } from "../components/basics";
import { unix } from "../format";

const windows = new Map([
  ["5m", 300],
  ["15m", 900],
  ["1h", 3600],
  ["6h", 21_600],
  ["24h", 86_400],
]);

/** Chooses the period of all charts on a group's page. */
export function TimeRange() {
  const [window, setWindow] = useParam("window");
  return (
    <SegmentedControl
      size="xs"
      aria-label="Time range"
      data={[...windows.keys()]}
      value={window || "15m"}
      onChange={setWindow}
    />
  );
}

/** The group's history in the chosen period. */
export function useGroupHistory(group: Message<"Group">) {
  const [window] = useParam("window");
  const span = windows.get(window) ?? 900;
  const history = useHistory(group.spec?.id ?? "", span);
  const series = history.data?.series ?? [];
  const now = unix(history.data?.at);
  const range: [number, number] = [Math.max(now - span, Math.min(unix(group.created_at), now - 60)), now];
  return { history, series, range };
}
