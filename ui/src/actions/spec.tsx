import { Text, TextInput } from "@mantine/core";
import { useState } from "react";
import { api, call, type Message } from "../api/client";
import { specStops } from "../status";
import { Action, Confirm } from "./Action";

type Spec = Message<"GroupSpec">;

interface Props {
  group: Message<"Group">;
}

export function applySpec(spec: Spec, options: { request_id: string; etag?: string }) {
  return call(
    api.PUT("/v1/groups/{spec.id}", { params: { path: { "spec.id": spec.id ?? "" } }, body: { spec, ...options } }),
  );
}

/** Changes a stored spec. It reads the document, which is the only form whose secrets are not redacted. */
async function editSpec(group: Message<"Group">, request_id: string, change: (spec: Spec) => Spec) {
  const path = { id: group.spec?.id ?? "" };
  const { yaml, etag } = await call(api.GET("/v1/groups/{id}/document", { params: { path } }));
  const { spec = {} } = await call(api.POST("/v1/group-documents:parse", { body: { yaml } }));
  return applySpec(change(spec), { request_id, etag });
}

const effects = {
  vm: { running: "Boots the VM.", stopped: "Shuts the guest down and keeps it off, without alerts." },
  service: {
    running: "Starts the instances of the service.",
    stopped: "Stops all instances, without alerts. Clients cannot reach the service until you start it again.",
  },
};

export function StartOrStop({ group }: Props) {
  const vm = !!group.spec?.libvirt;
  const state = specStops(group) ? "running" : "stopped";
  const change = (spec: Spec) => (vm ? { ...spec, libvirt: { ...spec.libvirt, state } } : { ...spec, state });
  return (
    <Action key={state} name={state === "running" ? "Start" : "Stop"} subject={group.spec?.id}>
      <Confirm run={({ request_id }) => editSpec(group, request_id, change)} withoutReason>
        <Text>
          {effects[vm ? "vm" : "service"][state]} This sets {vm ? "libvirt.state" : "state"} to {state} in the group
          spec.
        </Text>
      </Confirm>
    </Action>
  );
}

export function Scale({ group }: Props) {
  const current = group.spec?.instances ?? 1;
  const [typed, setTyped] = useState(String(current));
  const instances = Number(typed);
  const valid = Number.isInteger(instances) && instances >= 1;
  return (
    <Confirm
      run={({ request_id }) => editSpec(group, request_id, (spec) => ({ ...spec, instances }))}
      disabled={!valid || instances === current}
      withoutReason
    >
      <TextInput
        label="Active instances"
        description={`Replaces instances in the group spec, which is ${current}.`}
        type="number"
        min={1}
        data-autofocus
        error={!valid && "Use a whole number of at least 1. To run no instances, choose Stop."}
        value={typed}
        onChange={(event) => setTyped(event.target.value)}
      />
    </Confirm>
  );
}
