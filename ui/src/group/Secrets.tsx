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
          Action: (s) => <SecretActions group={group} name={s.name ?? ""} used={!!s.users?.length} />,
        }}
      />
    </Panel>
  );
}

function statusOf({ users, waiting_for }: Message<"Secret">): string {
  if (!users?.length) return "Unused";
  return waiting_for?.length ? `Pending: ${waiting_for.join("; ")}` : "In effect";
}

function SecretActions({ group, name, used }: { group: string; name: string; used: boolean }) {
  const params = { path: { group, name } };
  return (
    <Group gap="xs">
      <Action name="Show" subject={name}>
        <Value group={group} name={name} />
      </Action>
      {used && (
        <Action name="Rotate" subject={name}>
          <Confirm run={(body) => call(api.POST("/v1/groups/{group}/secrets/{name}:rotate", { params, body }))}>
            <Text>
              Changes the password in the database. Open connections stay open; new ones need the new password.
            </Text>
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
