import { Button, Checkbox, Group, NativeSelect, Stack, Text, Textarea, TextInput } from "@mantine/core";
import { useMutation, useQuery } from "@tanstack/react-query";
import { useState, type ChangeEvent } from "react";
import { Action, Confirm } from "../actions/Action";
import { api, call, type Message } from "../api/client";
import { queryClient } from "../api/queries";
import { Hint, Loaded, Notice, Page, Panel, Time, To } from "../components/basics";
import { DataTable } from "../components/DataTable";

const kinds = [
  { value: "", label: "Detect from the URL" },
  { value: "webhook", label: "Webhook (JSON)" },
  { value: "slack", label: "Slack or compatible" },
  { value: "teams", label: "Microsoft Teams" },
  { value: "pagerduty", label: "PagerDuty" },
  { value: "mail", label: "Mail" },
];

export default function Notifications() {
  return (
    <Page title="Notifications">
      <Hint>Receivers get every alert, and a notice of each automatic move, restart, scaling and power-off.</Hint>
      <Receivers />
      <Notices />
    </Page>
  );
}

function Receivers() {
  const query = useQuery({
    queryKey: ["receivers"],
    queryFn: () => call(api.GET("/v1/receivers")),
    refetchInterval: 5000,
  });
  return (
    <Panel
      title="Receivers"
      actions={
        <Action name="Add receiver" subject="this cluster" role="admin" primary>
          <AddReceiver />
        </Action>
      }
    >
      <Loaded query={query}>
        {({ receivers, file_receivers }) => (
          <>
            <DataTable
              name="Receiver list"
              rows={receivers}
              rowKey={(r) => r.name}
              empty="The cluster has no receiver, so no notice is sent."
              columns={{
                Name: (r) => r.name,
                Kind: (r) => r.kind,
                Destination: (r) => r.destination,
                Pending: (r) => r.pending ?? 0,
                "Last delivery": (r) => <LastDelivery receiver={r} />,
                Actions: ({ name = "" }) => (
                  <Group gap="xs">
                    <Action name="Test" subject={name}>
                      <TestReceiver name={name} />
                    </Action>
                    <Action name="Remove" subject={name} role="admin">
                      <Confirm
                        withoutReason
                        run={() => call(api.DELETE("/v1/receivers/{name}", { params: { path: { name } } }))}
                      >
                        <Text>Messages that it has not yet received are discarded.</Text>
                      </Confirm>
                    </Action>
                  </Group>
                ),
              }}
            />
            {!!file_receivers && (
              <Hint>Receivers of alerts only, in the configuration file of the leader: {file_receivers}.</Hint>
            )}
          </>
        )}
      </Loaded>
    </Panel>
  );
}

function LastDelivery({ receiver }: { receiver: Message<"Receiver"> }) {
  const last = receiver.last_delivery;
  if (!last) return "None";
  if (!last.error)
    return (
      <>
        <span className="status tone-good">Delivered</span> <Time at={last.at} />
      </>
    );
  return (
    <>
      <span className="status tone-bad">Failing</span> since <Time at={receiver.failing_since} />: {last.error}
    </>
  );
}

function AddReceiver() {
  const [form, setForm] = useState({ url: "", kind: "", name: "", secret: "", ca: "" });
  const [force, setForce] = useState(false);
  const field = (name: keyof typeof form) => ({
    value: form[name],
    onChange: (event: ChangeEvent<HTMLInputElement | HTMLSelectElement | HTMLTextAreaElement>) =>
      setForm({ ...form, [name]: event.target.value }),
  });
  return (
    <Confirm
      withoutReason
      run={({ request_id }) => call(api.POST("/v1/receivers", { body: { ...form, force, request_id } }))}
    >
      <TextInput
        label="URL"
        description="For mail: smtp://mail.example.com:25?to=ops@example.com"
        required
        autoComplete="off"
        data-autofocus
        {...field("url")}
      />
      <NativeSelect label="Kind" data={kinds} {...field("kind")} />
      <TextInput label="Name" placeholder="its kind" {...field("name")} />
      <TextInput
        type="password"
        label="Secret"
        description="The routing key for PagerDuty, the password for mail, or the signing key of a webhook."
        autoComplete="new-password"
        {...field("secret")}
      />
      <Textarea label="CA certificates (PEM)" placeholder="those of the server's host" {...field("ca")} />
      <Checkbox
        label="Add it even if the test message fails"
        checked={force}
        onChange={(event) => setForce(event.target.checked)}
      />
    </Confirm>
  );
}

function TestReceiver({ name }: { name: string }) {
  const test = useMutation({
    mutationFn: () => call(api.POST("/v1/receivers/{name}:test", { params: { path: { name } }, body: {} })),
    onSuccess: () => queryClient.invalidateQueries({ queryKey: ["receivers"] }),
  });
  const result = test.data?.receiver?.last_delivery;
  const error = test.error?.message ?? result?.error;
  return (
    <Stack>
      <Text>The leader sends a test message.</Text>
      {error && <Notice tone="bad">{error}</Notice>}
      {result && !error && <Notice tone="good">The receiver accepted the message from {result.server}.</Notice>}
      <Button loading={test.isPending} onClick={() => test.mutate()}>
        Send test
      </Button>
    </Stack>
  );
}

function Notices() {
  const query = useQuery({
    queryKey: ["notices"],
    queryFn: () => call(api.GET("/v1/notices", { params: { query: { limit: 200 } } })),
    refetchInterval: 5000,
  });
  return (
    <Panel title="Recent notices">
      <Loaded query={query}>
        {({ notices }) => (
          <DataTable
            name="Notice list"
            rows={notices}
            rowKey={(n) => n.id}
            empty="There has been no automatic move, restart, scaling or power-off."
            columns={{
              Time: (n) => <Time at={n.at} />,
              What: (n) => n.summary,
              Why: (n) => [n.reason, n.error].filter(Boolean).join("; error: "),
              Downtime: (n) => n.downtime,
              "Data loss": (n) => [n.data_loss, n.data_loss_detail].filter(Boolean).join(": "),
              Actions: (n) => n.operation && <To href={`/operations/${n.operation}`}>Operation</To>,
            }}
          />
        )}
      </Loaded>
    </Panel>
  );
}
