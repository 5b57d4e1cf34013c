import { NativeSelect, Text } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { api, call } from "../api/client";
import { once } from "../api/queries";
import { Loaded } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { Action, Confirm } from "./Action";
import { applySpec } from "./spec";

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
    for (const spec of specs) await applySpec(spec, { request_id: crypto.randomUUID() });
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
