import { Text } from "@mantine/core";
import type { Message } from "../api/client";
import { Detail, Time, To } from "../components/basics";
import { Reason } from "../components/Reason";
import { label } from "../format";
import "./entries.css";

const tones: Record<string, string> = { critical: "bad", warning: "warn" };

/** The timeline of an incident. The steps of an operation do not repeat its link. */
export function Entries({ entries = [] }: { entries?: Message<"IncidentEntry">[] }) {
  return (
    <ol className="entries">
      {entries.map(({ at, kind = "", severity = "", text, detail, operation }, i) => (
        <li key={i}>
          <Text c="dimmed">
            <Time at={at} />
          </Text>
          <span className={`status tone-${kind === "recovery" ? "good" : (tones[severity] ?? "plain")}`}>
            {label(kind.replace("-", " "))}
          </span>
          <div>
            <Text>
              <Reason text={text} />{" "}
              {operation && operation !== entries[i - 1]?.operation && (
                <To href={`/operations/${operation}`}>Open the operation</To>
              )}
            </Text>
            <Detail text={detail} />
          </div>
        </li>
      ))}
    </ol>
  );
}
