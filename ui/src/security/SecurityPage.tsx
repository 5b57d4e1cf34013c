import { Button, Checkbox, Code, Group, Text, TextInput } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { Action, Confirm } from "../actions/Action";
import { api, call, type Message } from "../api/client";
import { useHasRole, useIdentity } from "../api/queries";
import { Hint, Loaded, Notice, Page, Panel, Time } from "../components/basics";
import { Approvals } from "./Approvals";
import { Audit } from "./Audit";
import { download } from "../download";
import { roleText } from "./roles";
import { Users } from "./Users";

export default function SecurityPage() {
  const query = useQuery({ queryKey: ["security"], queryFn: () => call(api.GET("/v1/security")) });
  const identity = useIdentity().data;
  const admin = useHasRole("admin");
  return (
    <Page title="Security">
      <Hint>Your role: {roleText(identity?.role, identity?.scope)}</Hint>
      <Loaded query={query}>
        {(status) => (
          <>
            {status.warnings?.map((warning) => (
              <Notice key={warning} tone="warn">
                {warning}
              </Notice>
            ))}
            <Approvals required={status.approval_required ?? false} />
            <Keys status={status} />
          </>
        )}
      </Loaded>
      {admin && <Users />}
      {admin && <Audit />}
    </Page>
  );
}

function Keys({ status }: { status: Message<"GetSecurityStatusResponse"> }) {
  return (
    <Panel
      title="Keys"
      actions={
        <Group gap="xs">
          <Button size="xs" variant="default" onClick={() => download("ca.crt", [status.ca_bundle ?? ""])}>
            Download CA
          </Button>
          <Action name="Rotate keys" subject="this cluster" role="admin">
            <Rotate />
          </Action>
        </Group>
      }
    >
      <Text>
        CA <Code>{status.ca_fingerprint?.slice(0, 16)}</Code>, valid until {status.ca_expires_at?.slice(0, 10)}. Gossip
        key <Code>{status.gossip_key_id}</Code>. Last rotation:{" "}
        {status.rotated_at ? <Time at={status.rotated_at} /> : "never"}.
      </Text>
      {status.rotation && (
        <Notice tone="info" title={`Rotation step: ${status.rotation}`}>
          {status.waiting_for && `Waiting for ${status.waiting_for.join("; ")}.`}
        </Notice>
      )}
      {status.outdated_nodes && (
        <Hint>These nodes get the new keys when they reconnect: {status.outdated_nodes.join(", ")}.</Hint>
      )}
    </Panel>
  );
}

function Rotate() {
  const [ca, setCA] = useState(true);
  const [gossip, setGossip] = useState(true);
  const [hours, setHours] = useState("0");
  const grace = `${Number(hours) * 3600}s`;
  return (
    <Confirm
      disabled={!ca && !gossip}
      run={(audit) => call(api.POST("/v1/security:rotate", { body: { ca, gossip, grace, ...audit } }))}
    >
      <Checkbox label="CA" checked={ca} onChange={(event) => setCA(event.target.checked)} />
      <Checkbox label="Gossip key" checked={gossip} onChange={(event) => setGossip(event.target.checked)} />
      <TextInput
        label="Grace period in hours"
        description="Time to give the new CA to browsers, curl and Prometheus. Servers, agents and the CLI follow automatically."
        type="number"
        min={0}
        value={hours}
        onChange={(event) => setHours(event.target.value)}
      />
      {ca && !(Number(hours) > 0) && (
        <Notice tone="warn" title="Existing clients will stop trusting the servers">
          Without a grace period, browsers, curl and Prometheus reject the servers' certificates until they have the new
          CA.
        </Notice>
      )}
    </Confirm>
  );
}
