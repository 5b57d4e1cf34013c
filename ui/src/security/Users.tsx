import { Button, Code, NativeSelect, Stack, Text, TextInput } from "@mantine/core";
import { useMutation, useQuery } from "@tanstack/react-query";
import { useState, type ChangeEvent } from "react";
import { Action } from "../actions/Action";
import { api, call } from "../api/client";
import { Loaded, Notice, Panel } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { roleText } from "./roles";

const roles = ["viewer", "operator", "approver", "admin"];
const kinds: Record<string, string> = { api: "API token", session: "Session" };

export function Users() {
  const query = useQuery({ queryKey: ["tokens"], queryFn: () => call(api.GET("/v1/tokens")), refetchInterval: 30_000 });
  return (
    <Panel
      title="Users and sessions"
      actions={
        <Action name="Add user" subject="this cluster" role="admin">
          <AddUser />
        </Action>
      }
    >
      <Loaded query={query}>
        {({ tokens }) => (
          <DataTable
            name="User list"
            rows={tokens?.filter(({ role = "" }) => roles.includes(role) || role in kinds)}
            rowKey={(t) => t.id}
            empty="There are no users besides the built-in admin."
            columns={{
              Name: (t) => t.grant?.name ?? t.id,
              Credential: (t) => kinds[t.role ?? ""] ?? (t.used_by ? "Certificate" : "Unused token"),
              Role: (t) => roleText(t.grant?.access ?? t.role, t.scope),
              Actions: (t) => (
                <Action name="Revoke" subject={t.grant?.name ?? t.id} role="admin">
                  <Revoke id={t.id ?? ""} />
                </Action>
              ),
            }}
          />
        )}
      </Loaded>
    </Panel>
  );
}

function Revoke({ id }: { id: string }) {
  const revoke = useMutation({ mutationFn: () => call(api.DELETE("/v1/tokens/{id}", { params: { path: { id } } })) });
  return (
    <Stack>
      <Text>This credential stops working at once. So do the API tokens and unused join tokens that it created.</Text>
      {revoke.error && <Notice tone="bad">{revoke.error.message}</Notice>}
      <Button loading={revoke.isPending} onClick={() => revoke.mutate()}>
        Revoke
      </Button>
    </Stack>
  );
}

function AddUser() {
  const [form, setForm] = useState({ name: "", role: "viewer", groups: "", environments: "" });
  const field = (name: keyof typeof form) => ({
    value: form[name],
    onChange: (event: ChangeEvent<HTMLInputElement | HTMLSelectElement>) =>
      setForm({ ...form, [name]: event.target.value }),
  });
  const list = (text: string) => text.split(/[\s,]+/).filter(Boolean);
  const body = { ...form, groups: list(form.groups), environments: list(form.environments), ttl: "3600s" };
  const create = useMutation({ mutationFn: () => call(api.POST("/v1/tokens", { body })) });
  if (create.data)
    return (
      <Stack>
        <Text>
          Give this token to the user, for <Code>forestall login</Code>. It works once, within an hour.
        </Text>
        <Code block>{create.data.secret}</Code>
      </Stack>
    );
  return (
    <Stack>
      <TextInput label="Name" required {...field("name")} />
      <NativeSelect label="Role" data={roles} {...field("role")} />
      <TextInput
        label="Groups"
        description="Separated by commas. * matches any text."
        placeholder="all"
        {...field("groups")}
      />
      <TextInput label="Environments" placeholder="all" {...field("environments")} />
      {create.error && <Notice tone="bad">{create.error.message}</Notice>}
      <Button loading={create.isPending} onClick={() => create.mutate()}>
        Add user
      </Button>
    </Stack>
  );
}
