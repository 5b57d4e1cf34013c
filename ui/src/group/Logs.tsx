import { Checkbox, Group, NativeSelect } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { useEffect, useLayoutEffect, useRef, useState } from "react";
import { api, call, type Message } from "../api/client";
import { queryClient, useHasRole } from "../api/queries";
import { Hint, Loaded, Notice, Panel, Status, useParam } from "../components/basics";

// The most that is kept of one resource's output.
const maxLines = 4000;
const maxCharacters = 500_000;

type LogPage = Message<"GetLogsResponse">;

/** Adds a response to the earlier ones. */
function append(before: LogPage | undefined, page: LogPage): LogPage {
  const logs = page.logs?.map((log) => {
    const old = before?.logs?.find((l) => l.resource === log.resource);
    const notices = log.notices?.filter((n) => !old?.notices?.includes(n)).map((text) => ({ stream: "notice", text }));
    const lines = [...(old?.lines ?? []), ...(notices ?? []), ...(log.lines ?? [])].slice(-maxLines);
    let size = lines.reduce((sum, line) => sum + (line.text?.length ?? 0), 0);
    while (size > maxCharacters) size -= lines.shift()?.text?.length ?? 0;
    return { ...log, lines };
  });
  return { ...page, logs };
}

/** Makes control characters visible, so that a line cannot hide text or imitate other lines. */
const escapeControls = (text = "") =>
  text.replace(/(?!\t)[\p{Cc}\p{Zl}\p{Zp}\p{Bidi_Control}]/gu, (c) => {
    const hex = c.charCodeAt(0).toString(16);
    return hex.length > 2 ? `\\u${hex.padStart(4, "0")}` : `\\x${hex.padStart(2, "0")}`;
  });

interface Props {
  group: string;
  resources?: Message<"Resource">[];
}

/** A link with ?show=logs scrolls to the panel. */
export function Logs(props: Props) {
  const [show, setShow] = useParam("show");
  const ref = useRef<HTMLDivElement>(null);
  useEffect(() => {
    if (show !== "logs") return;
    ref.current?.scrollIntoView();
    setShow("");
  });
  return (
    <div id="logs" ref={ref}>
      <LogPanel {...props} />
    </div>
  );
}

function LogPanel({ group, resources = [] }: Props) {
  const allowed = useHasRole("operator");
  const [selected, select] = useParam("log");
  const [tail, setTail] = useState(100);
  const [follow, setFollow] = useState(true);
  const ids = resources.map((r) => r.id ?? "");
  const resource = ids.includes(selected) ? selected : "";
  const queryKey = ["logs", group, resource, tail];
  const query = useQuery({
    queryKey,
    queryFn: async () => {
      const before = queryClient.getQueryData<LogPage>(queryKey);
      const params = { path: { group }, query: { resource, tail, cursor: before?.cursor } };
      return append(before, await call(api.GET("/v1/groups/{group}/logs", { params })));
    },
    enabled: ({ state }) => allowed && (follow || !state.data),
    refetchInterval: ({ state }) => (state.data?.more && !state.error ? 200 : 2000),
    gcTime: 0,
  });
  if (!allowed)
    return (
      <Panel title="Logs">
        <Hint>Logs can contain secrets, so reading them requires the operator role.</Hint>
      </Panel>
    );
  return (
    <Panel
      title="Logs"
      actions={
        <Group gap="xs">
          <NativeSelect
            size="xs"
            aria-label="Log of"
            value={resource}
            data={[{ value: "", label: "All instances" }, ...ids]}
            onChange={(event) => select(event.target.value)}
          />
          <NativeSelect
            size="xs"
            aria-label="Log length"
            value={tail}
            data={["100", "1000"].map((value) => ({ value, label: `Last ${value} lines` }))}
            onChange={(event) => {
              setTail(Number(event.target.value));
              setFollow(true);
            }}
          />
          <Checkbox size="xs" label="Follow" checked={follow} onChange={(event) => setFollow(event.target.checked)} />
        </Group>
      }
    >
      <Loaded query={query}>
        {({ logs, omitted }) => (
          <>
            {query.error && <Notice tone="warn">{query.error.message}</Notice>}
            {logs?.map((log) => (
              <ResourceLog key={log.resource} log={log} />
            ))}
            {!logs && <Hint>No instances. If one failed to start, its operation shows its last output.</Hint>}
            {omitted && <Hint>Select an instance to see {omitted.join(", ")}.</Hint>}
          </>
        )}
      </Loaded>
    </Panel>
  );
}

function ResourceLog({ log }: { log: Message<"ResourceLog"> }) {
  const box = useRef<HTMLPreElement>(null);
  const atEnd = useRef(true);
  const text = log.lines?.map((line) => `${line.stream} | ${escapeControls(line.text)}`).join("\n");
  useLayoutEffect(() => {
    if (atEnd.current) box.current?.scrollTo({ top: box.current.scrollHeight });
  }, [text]);
  return (
    <>
      <Group gap="xs">
        <Status of={log.state} />
        <Hint>
          {log.resource} on {log.node}
          {log.error ? `: ${log.error}` : !text && " has no output."}
        </Hint>
      </Group>
      {text && (
        <pre
          ref={box}
          className="log code tone-plain"
          role="group"
          aria-label={`Output of ${log.resource}`}
          tabIndex={0}
          onScroll={({ currentTarget: e }) => (atEnd.current = e.scrollHeight - e.scrollTop - e.clientHeight < 8)}
        >
          {text}
        </pre>
      )}
    </>
  );
}
