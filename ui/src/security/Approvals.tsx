import { Code, Group, Text } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { Action, Confirm } from "../actions/Action";
import { api, call, type Message } from "../api/client";
import { useHasRole, useIdentity } from "../api/queries";
import { Hint, Loaded, Panel, Time } from "../components/basics";
import { DataTable } from "../components/DataTable";

export function Approvals({ required }: { required: boolean }) {
  const shown = useHasRole("operator") && required;
  const me = useIdentity().data?.name;
  const query = useQuery({ queryKey: ["approvals"], queryFn: () => call(api.GET("/v1/approvals")), enabled: shown });
  return (
    <Panel
      title="Approvals"
      actions={
        <Action name={required ? "Stop requiring approval" : "Require approval"} subject="this cluster" role="admin">
          <Confirm
            run={(audit) => call(api.PUT("/v1/security/approval-policy", { body: { required: !required, ...audit } }))}
          >
            <Text>While approval is required, turning it off needs a second person too.</Text>
          </Confirm>
        </Action>
      }
    >
      <Hint>
        {required
          ? "Changes need a second person's approval. The requester then repeats the change, with the same reason."
          : "Changes do not need a second person's approval."}
      </Hint>
      {shown && (
        <Loaded query={query}>
          {({ approvals }) => (
            <DataTable
              name="Request list"
              rows={approvals}
              rowKey={(a) => a.id}
              empty="No open requests."
              columns={{
                Request: (a) => a.id,
                Time: (a) => <Time at={a.created_at} />,
                By: (a) => a.requester,
                Change: (a) => `${a.method} ${a.target ?? ""}`,
                "Approved by": (a) => a.approver ?? "Pending",
                Actions: (a) => (
                  <Group gap="xs">
                    {!a.approver && a.requester !== me && <Review request={a} approve />}
                    <Review request={a} approve={false} />
                  </Group>
                ),
              }}
            />
          )}
        </Loaded>
      )}
    </Panel>
  );
}

function Review({ request, approve }: { request: Message<"ApprovalRequest">; approve: boolean }) {
  const params = { path: { id: request.id ?? "" } };
  return (
    <Action
      name={approve ? "Approve" : "Reject"}
      subject={`${request.method} by ${request.requester}`}
      role={approve ? "approver" : "operator"}
      primary={approve}
    >
      <Confirm run={(audit) => call(api.POST("/v1/approvals/{id}:review", { params, body: { approve, ...audit } }))}>
        <Code block>{JSON.stringify(JSON.parse(request.request ?? "{}"), null, 2)}</Code>
      </Confirm>
    </Action>
  );
}
