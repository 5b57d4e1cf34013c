import { Code, Group, Text } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { Action, Confirm } from "../actions/Action";
import { api, call, type Message } from "../api/client";
import { once } from "../api/queries";
import { Loaded, Panel, Time } from "../components/basics";
import { DataTable } from "../components/DataTable";

/** The passwords that the cluster has generated for a database. */
export function Secrets({ group: { spec } }: { group: Message<"Group"> }) {
  const group = spec?.id ?? "";
  const secrets = useQuery({
    queryKey: ["secrets", group],
    queryFn: () => call(api.GET("/v1/secrets", { params: { query: { group } } })),
    enabled: spec?.kind === "database",
  }).data?.secrets;
  if (!secrets?.length) return null;
  return (
    <Panel title="Passwords">
      <DataTable
        name="Password list"
        rows={secrets}
        rowKey={(s) => s.name}
        empty="No passwords were generated."
        columns={{
          Secret: (s) => s.name,
          Account: (s) => s.users?.join(", "),
          Changed: (s) => <Time at={s.changed_at} />,
          Status: statusOf,
          Action: (s) => <SecretActions group={group} secret={s} />,
        }}
      />
    </Panel>
  );
}

function statusOf({ users, waiting_for, previous_valid }: Message<"Secret">): string {
  if (!users?.length) return "Unused";
  if (waiting_for?.length) return `Pending: ${waiting_for.join("; ")}`;
  return previous_valid ? "In effect; the previous password is accepted too" : "In effect";
}

const afterRotation: Partial<Record<string, string>> = {
  servers: "The current password stays valid until you finish the rotation.",
  routers: "Until you finish the rotation, the current password stays valid for clients that use TLS to a router.",
};

function SecretActions({ group, secret }: { group: string; secret: Message<"Secret"> }) {
  const name = secret.name ?? "";
  const params = { path: { group, name } };
  const rotate = "/v1/groups/{group}/secrets/{name}:rotate";
  return (
    <Group gap="xs">
      <Action name="Show" subject={name}>
        <Value group={group} name={name} />
      </Action>
      {!!secret.users?.length && (
        <Action name="Rotate" subject={name}>
          <Confirm run={(body) => call(api.POST(rotate, { params, body }))}>
            <Text>
              Changes the password in the database. Open connections stay open.{" "}
              {afterRotation[secret.overlap ?? ""] ?? "New ones need the new password."}
              {secret.previous_valid && " The password before the last rotation stops working."}
            </Text>
          </Confirm>
        </Action>
      )}
      {secret.previous_valid && (
        <Action name="Finish rotation" subject={name}>
          <Confirm run={(body) => call(api.POST(rotate, { params, body: { ...body, finish: true } }))}>
            <Text>Stops accepting the previous password. Update your applications first.</Text>
          </Confirm>
        </Action>
      )}
    </Group>
  );
}

/** Reads the value once, when its dialog opens, because each read is audited. */
function Value({ group, name }: { group: string; name: string }) {
  const params = { path: { group, name } };
  const query = useQuery({
    queryKey: ["secret value", group, name],
    queryFn: () => call(api.POST("/v1/groups/{group}/secrets/{name}:reveal", { params, body: {} })),
    ...once,
  });
  return (
    <Loaded query={query}>
      {({ value }) => (
        <>
          <Code block>{value}</Code>
          <Text mt="xs">This read is recorded in the audit log.</Text>
        </>
      )}
    </Loaded>
  );
}
