import { NativeSelect, Text } from "@mantine/core";
import { useState } from "react";
import { Action, Confirm } from "../actions/Action";
import { api, call, type Message } from "../api/client";
import { useEnvironments } from "../api/queries";
import { NodeLink, Notice, Panel, Status, Time } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { money } from "./format";

export function Environments({ environments }: { environments?: Message<"EnvironmentCost">[] }) {
  return (
    <Panel title="Environments">
      {environments?.map(
        (e) =>
          e.problem && (
            <Notice key={e.environment} tone="warn">
              {e.problem}
            </Notice>
          ),
      )}
      <DataTable
        name="Cost by environment"
        rows={environments}
        rowKey={(e) => e.environment}
        empty="There are no environments yet."
        columns={{
          Environment: (e) => e.environment,
          Provider: (e) => e.provider || "None",
          Hosts: (e) => e.hosts ?? 0,
          "Planned spares": (e) => e.spare_hosts ?? 0,
          "Standbys per hour": (e) => money(e.spend?.hourly_cost),
          "Billed per hour": (e) => money(e.billed_hourly_cost),
          "Billed in total": (e) =>
            e.billed_since && (
              <>
                {money(e.billed)} since <Time at={e.billed_since} />
              </>
            ),
          Limit: (e) => (e.spend_limit ? money(e.spend_limit) : "None"),
          Actions: (e) =>
            e.provider && (
              <Action name="Create host" subject={e.environment}>
                <CreateHost environment={e.environment} />
              </Action>
            ),
        }}
      />
    </Panel>
  );
}

function CreateHost({ environment }: { environment?: string }) {
  const sizes = useEnvironments().data?.environments?.find((e) => e.id === environment)?.provider?.sizes ?? [];
  const [size, setSize] = useState("");
  const options = sizes.map((s) => ({ value: s.name ?? "", label: `${s.name}: ${money(s.hourly_cost)} per hour` }));
  return (
    <Confirm run={(audit) => call(api.POST("/v1/hosts", { body: { ...audit, environment, size } }))}>
      <Text>The host joins automatically. It is destroyed again if it stays empty.</Text>
      <NativeSelect
        label="Size"
        value={size}
        onChange={(e) => setSize(e.target.value)}
        data={[{ value: "", label: "The cheapest" }, ...options]}
      />
    </Confirm>
  );
}

export function Hosts({ hosts }: { hosts?: Message<"ManagedHost">[] }) {
  return (
    <Panel title="Hosts">
      <DataTable
        name="Hosts of providers"
        rows={hosts}
        rowKey={(h) => h.id}
        empty="No provider has a host at the moment."
        columns={{
          Host: (h) => <NodeLink id={h.id} />,
          Size: (h) => (h.subnet ? `${h.size} in ${h.subnet}` : h.size),
          State: (h) => <Status of={h.state} />,
          Since: (h) => <Time at={h.since} />,
          Slots: (h) => `${h.used ?? 0}/${h.slots}`,
          "Per hour": (h) => money(h.hourly_cost),
          Reason: (h) => h.reason,
          Actions: ({ id = "", used, state }) =>
            state !== "destroying" && (
              <Action name="Destroy" subject={id} role="admin">
                <Confirm run={(query) => call(api.DELETE("/v1/hosts/{id}", { params: { path: { id }, query } }))}>
                  <Text>This deletes the host and its disks. A spare that is still needed is replaced.</Text>
                  {!!used && (
                    <Text>The host has resources, so it must be unreachable and they must be replaceable.</Text>
                  )}
                </Confirm>
              </Action>
            ),
        }}
      />
    </Panel>
  );
}
