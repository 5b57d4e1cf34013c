import { Code, Text } from "@mantine/core";
import { Action, Confirm } from "../actions/Action";
import { api, call, type Message } from "../api/client";
import { Panel, Time, To } from "./basics";
import { DataTable } from "./DataTable";
import { Reason } from "./Reason";

/** Files that no active instance uses, and that may have no other copy. */
export function KeptFiles({ files, warning }: { files?: Message<"KeptFiles">[]; warning?: string }) {
  if (!files?.length && !warning) return null;
  return (
    <Panel title="Kept files">
      {warning && <Text size="sm">Warning: {warning}.</Text>}
      <DataTable
        name="Kept file list"
        rows={files ?? []}
        rowKey={(f) => f.id || f.resource}
        empty="No files are kept."
        columns={{
          Instance: (f) => f.resource,
          Node: (f) => <To href={`/nodes/${f.node}`}>{f.node}</To>,
          Location: (f) => <Code>{f.path}</Code>,
          Since: (f) => <Time at={f.since} />,
          Reason: (f) => <Reason text={f.reason} />,
          Action: (f) => (f.id ? <Discard files={f} /> : "Remove the instance first"),
        }}
      />
    </Panel>
  );
}

function Discard({ files: { id = "", node = "", path } }: { files: Message<"KeptFiles"> }) {
  const params = { path: { node, id } };
  return (
    <Action name="Discard" subject={id}>
      <Confirm run={(body) => call(api.POST("/v1/nodes/{node}/kept-files/{id}:discard", { params, body }))}>
        <Text>
          Permanently deletes <Code>{path}</Code> on {node}. It may have no other copy.
        </Text>
      </Confirm>
    </Action>
  );
}
