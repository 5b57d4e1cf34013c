import { NativeSelect, Text } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { api, call, type Message } from "../api/client";
import { once } from "../api/queries";
import { Loaded } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { Action, Confirm } from "./Action";

function apply(spec: Message<"GroupSpec">, options: { request_id: string; etag?: string }) {
  return call(
    api.PUT("/v1/groups/{spec.id}", { params: { path: { "spec.id": spec.id ?? "" } }, body: { spec, ...options } }),
  );
}

export function PowerVM({ group }: { group: Message<"Group"> }) {
  const id = group.spec?.id ?? "";
  const stopped = group.spec?.libvirt?.state === "stopped";
  const state = stopped ? "running" : "stopped";
  // The document is the only form of the spec whose secrets are not redacted.
  const run = async ({ request_id }: { request_id: string }) => {
    const { yaml, etag } = await call(api.GET("/v1/groups/{id}/document", { params: { path: { id } } }));
    const { spec } = await call(api.POST("/v1/group-documents:parse", { body: { yaml } }));
    return apply({ ...spec, libvirt: { ...spec?.libvirt, state } }, { request_id, etag });
  };
  return (
    <Action key={state} name={stopped ? "Start" : "Stop"} subject={id}>
      <Confirm run={run} withoutReason>
        <Text>
          {stopped ? "Boots the VM." : "Shuts the guest down and keeps it off, without alerts."} This sets libvirt.state
          to {state} in the group spec.
        </Text>
      </Confirm>
    </Action>
  );
}

export function AdoptVMs({ node }: { node: string }) {
  return (
    <Action name="Adopt VMs" subject={node}>
      <Domains node={node} />
    </Action>
  );
}

function Domains({ node }: { node: string }) {
  const [storage, setStorage] = useState("");
  const [autonomy, setAutonomy] = useState("recommend");
  const params = { path: { node }, query: { driver: "libvirt", autonomy, "libvirt.storage": storage } };
  const found = useQuery({
    ...once,
    queryKey: ["dry-run", "workloads", params],
    queryFn: () => call(api.GET("/v1/nodes/{node}/workloads", { params })),
  });
  const specs = found.data?.workloads?.flatMap((w) => w.spec ?? []) ?? [];
  const run = async () => {
    for (const spec of specs) await apply(spec, { request_id: crypto.randomUUID() });
  };
  return (
    <Confirm run={run} disabled={specs.length === 0} withoutReason>
      <Text>Creates a group for each running libvirt domain. The guests are not restarted.</Text>
      <NativeSelect
        label="Storage"
        data={[{ value: "", label: "Derived from each domain's disks" }, "shared", "local"]}
        value={storage}
        onChange={(event) => setStorage(event.target.value)}
      />
      <NativeSelect
        label="Autonomy"
        data={["recommend", "approve", "auto"]}
        value={autonomy}
        onChange={(event) => setAutonomy(event.target.value)}
      />
      <Loaded query={found}>
        {({ workloads }) => (
          <DataTable
            name="Domains"
            rows={workloads}
            rowKey={(w) => w.name}
            empty="This node has no libvirt domains."
            columns={{
              Domain: (w) => w.name,
              Plan: ({ spec, skipped }) =>
                spec
                  ? `Group ${spec.id}, ${spec.libvirt?.storage} storage, port ${spec.libvirt?.port}`
                  : `Skipped: ${skipped}`,
            }}
          />
        )}
      </Loaded>
    </Confirm>
  );
}
