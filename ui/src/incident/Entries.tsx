import { Text } from "@mantine/core";
import type { Message } from "../api/client";
import { Hint, Time, To } from "../components/basics";
import { Reason } from "../components/Reason";
import { label } from "../format";
import "./entries.css";

const tones: Record<string, string> = { critical: "bad", warning: "warn" };

/** The timeline of an incident. The first entry of each operation links to it. */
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
            {detail ? (
              <details>
                <Text component="summary">{text}</Text>
                <Hint>
                  <Reason text={detail} />
                </Hint>
              </details>
            ) : (
              <Text>{text}</Text>
            )}
            {operation && entries.findIndex((entry) => entry.operation === operation) === i && (
              <To href={`/operations/${operation}`}>Open the operation</To>
            )}
          </div>
        </li>
      ))}
    </ol>
  );
}
