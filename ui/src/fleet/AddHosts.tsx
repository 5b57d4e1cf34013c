import { Button, Code, Stack, Text, TextInput } from "@mantine/core";
import { useMutation } from "@tanstack/react-query";
import { useState } from "react";
import { Action } from "../actions/Action";
import { api, call } from "../api/client";
import { Notice } from "../components/basics";

export const AddHosts = () => (
  <Action name="Add hosts" subject="this cluster" role="admin">
    <HostToken />
  </Action>
);

function HostToken() {
  const [hosts, setHosts] = useState("1");
  const create = useMutation({
    mutationFn: () => call(api.POST("/v1/host-tokens", { body: { hosts: Number(hosts), ttl: "3600s" } })),
  });
  if (create.data)
    return (
      <Stack>
        <Text>Install the package on each host, and run this as root within an hour. It is not shown again.</Text>
        <Code block>echo &apos;{create.data.secret}&apos; | forestall join</Code>
        {!!create.data.servers && (
          <Notice tone="warn">Hosts that become servers with admin access: {create.data.servers}.</Notice>
        )}
      </Stack>
    );
  return (
    <Stack>
      <TextInput
        label="Number of hosts"
        type="number"
        min={1}
        max={1000}
        value={hosts}
        onChange={(event) => setHosts(event.target.value)}
      />
      {create.error && <Notice tone="bad">{create.error.message}</Notice>}
      <Button loading={create.isPending} onClick={() => create.mutate()}>
        Create token
      </Button>
    </Stack>
  );
}
