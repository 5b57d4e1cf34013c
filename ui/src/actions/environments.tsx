import { Checkbox, Group, NativeSelect, Text } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { useLocation } from "wouter";
import { api, call, type Message } from "../api/client";
import { once, useEnvironments, useStatus } from "../api/queries";
import { GroupLink, Loaded, Notice, Status, To } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { Reason } from "../components/Reason";
import { duration, label, quantity, seconds } from "../format";
import { Action, Confirm } from "./Action";

type Move = Message<"EnvironmentMove">;
type Kind = "failover" | "failback";

export const useMoves = () =>
  useQuery({ queryKey: ["environment-moves"], queryFn: () => call(api.GET("/v1/environment-moves")) });

export const moveLink = (move?: Move) => `/environments/${move?.environment}/moves/${move?.id}`;

export const moveSubject = (move: Move) => move.resource ?? move.node ?? move.environment;

const runs = (move: Move) => move.state === "running" || move.state === "cancelling";

/** Fails over or fails back all groups of an environment, after showing the dry run. */
export function MoveEnvironment({ kind, environment }: { kind: Kind; environment: string }) {
  return (
    <Action name={kind === "failover" ? "Fail over" : "Fail back"} subject={`environment ${environment}`}>
      <MoveForm kind={kind} environment={environment} />
    </Action>
  );
}

function MoveForm({ kind, environment }: { kind: Kind; environment: string }) {
  const [, navigate] = useLocation();
  const [to, setTo] = useState("");
  const [acceptLoss, setAcceptLoss] = useState(false);
  const [poweredOff, setPoweredOff] = useState(false);
  const others = useEnvironments().data?.environments?.flatMap((e) => (e.id && e.id !== environment ? [e.id] : []));
  const options = { kind, to, accept_data_loss: acceptLoss, powered_off: poweredOff ? [environment] : [] };
  const start = (more: { reason?: string; request_id?: string; validate_only?: boolean }) =>
    call(
      api.POST("/v1/environments/{environment}/moves", {
        params: { path: { environment } },
        body: { ...options, ...more },
      }),
    );
  const plan = useQuery({
    queryKey: ["environment-plan", environment, options],
    queryFn: () => start({ validate_only: true }),
    ...once,
  });
  return (
    <Confirm
      disabled={!plan.data}
      run={async (audit) => {
        const { move } = await start(audit);
        navigate(moveLink(move));
      }}
    >
      {kind === "failover" ? (
        <>
          <Text>
            A group switches over if its source works, and fails over if it does not. Automation does not move groups
            back until you fail back or cancel.
          </Text>
          <NativeSelect
            label="Destination"
            value={to}
            onChange={(event) => setTo(event.target.value)}
            data={[{ value: "", label: "The best one for each group" }, ...(others ?? [])]}
          />
          <Checkbox
            label={`I confirm that all hosts of ${environment} are powered off`}
            checked={poweredOff}
            onChange={(event) => setPoweredOff(event.target.checked)}
          />
        </>
      ) : (
        <Text>Each group whose home is {environment} moves back. It first gets a standby there if it has none.</Text>
      )}
      <Checkbox
        label="Accept the loss of acknowledged writes for groups whose source is down"
        checked={acceptLoss}
        onChange={(event) => setAcceptLoss(event.target.checked)}
      />
      <Loaded query={plan}>{({ move }) => <GroupMoves move={move} />}</Loaded>
    </Confirm>
  );
}

export function CancelMove({ move }: { move: Move }) {
  const { environment = "" } = move;
  if (move.state !== "running" && !move.evacuated) return null;
  const params = { path: { environment } };
  return (
    <Action name={runs(move) ? `Cancel ${move.kind}` : "End evacuation"} subject={`environment ${environment}`}>
      <Confirm run={(body) => call(api.POST("/v1/environments/{environment}/moves:cancel", { params, body }))}>
        <Text>
          Switchovers are rolled back where that is still possible, and groups that have moved stay where they are.
          Automation may then use {environment} again.
        </Text>
      </Confirm>
    </Action>
  );
}

function downtime(group: Message<"GroupMove">): string {
  if (group.downtime === undefined) return group.state === "moved" ? "Unknown" : "";
  const time = seconds(group.downtime);
  return (time > 0 ? duration(time) : "None") + (group.down ? ", still down" : "");
}

const dataLoss = (group: Message<"GroupMove">) =>
  group.lost_bytes ? `At least ${quantity(Number(group.lost_bytes), "bytes")}` : label(group.data_loss);

/** The plan, progress or report of a move, by group. */
export function GroupMoves({ move }: { move?: Move }) {
  return (
    <>
      {move?.warnings?.map((warning) => (
        <Notice key={warning} tone="warn">
          {warning}
        </Notice>
      ))}
      <DataTable
        name="Group moves"
        rows={move?.groups}
        rowKey={(g) => g.group}
        empty="No group needs to move."
        columns={{
          Group: (g) => <GroupLink id={g.group} />,
          State: (g) => <Status of={g.state} />,
          Method: (g) => label(g.method),
          Destination: (g) => g.to,
          ...(move?.state !== "planned" && { Downtime: downtime, "Data loss": dataLoss }),
          Detail: (g) => <Reason text={g.detail} />,
        }}
      />
    </>
  );
}

/** Points to the environments that wait for approval, are moving or are evacuated. */
export function EnvironmentNotices() {
  const lost = useStatus().data?.alert_list?.filter((alert) => alert.name === "EnvironmentLost");
  const current = useMoves().data?.moves?.filter((move) => runs(move) || move.evacuated);
  return (
    <>
      {lost?.map(({ subject = "", summary }) => (
        <Notice key={subject} tone="bad" title={`Environment ${subject} is lost`}>
          <Group justify="space-between">
            {summary}
            <MoveEnvironment kind="failover" environment={subject} />
          </Group>
        </Notice>
      ))}
      {current?.map((move) => (
        <Notice key={move.id} tone={runs(move) ? "info" : "warn"}>
          {runs(move)
            ? `The ${move.kind} of ${moveSubject(move)} is ${move.state}. `
            : `${move.environment} was failed over, so automation does not move groups back. `}
          <To href={moveLink(move)}>{runs(move) ? "Show progress" : "Show report"}</To>
        </Notice>
      ))}
    </>
  );
}
