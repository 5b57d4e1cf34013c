import { useGroup } from "../api/queries";
import { duration, seconds, unix } from "../format";
import { inAbout } from "./estimates";
import { isDate, outlook, type Forecast } from "./parts";

interface Props {
  forecast: Forecast;
  now: number;
  /** The forecast's reason is shown too, and already states a near date. */
  withReason?: boolean;
}

/** The probability and date of a forecast. Within the horizon of the Failure Score, that score is the one probability shown. */
export function Outlook(props: Props) {
  const { forecast: f, now } = props;
  return f.group && f.resource && !isDate(f) ? <ResourceOutlook {...props} /> : outlook(f, now);
}

function ResourceOutlook({ forecast: f, now, withReason }: Props) {
  const score = useGroup(f.group ?? "").data?.group?.scores?.find((s) => s.resource === f.resource);
  const [left, horizon] = [unix(f.expected) - now, seconds(score?.horizon)];
  if (!score || score.stale || left > horizon) return outlook(f, now);
  const risk = `${Math.round(score.percent ?? 0)}% likely to fail within ${duration(horizon)}`;
  return withReason ? risk : `${risk}. At this rate, the limit is reached ${inAbout(left)}.`;
}
