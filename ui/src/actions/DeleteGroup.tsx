import { NativeSelect, TextInput } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { useState } from "react";
import { api, call, type Message } from "../api/client";
import { once } from "../api/queries";
import { Loaded, Notice, Status } from "../components/basics";
import { DataTable } from "../components/DataTable";
import { Confirm } from "./Action";

/** The form for `forestall group release` and `forestall group delete --stop`. Its default loses no data. */
export function DeleteGroup({ id }: { id: string }) {
  const [stop, setStop] = useState(false);
  const [typed, setTyped] = useState("");
  const disposition = stop ? "DISPOSITION_STOP" : "DISPOSITION_HAND_BACK";
  const remove = (options: { validate_only?: boolean; request_id?: string; reason?: string }) =>
    call(api.DELETE("/v1/groups/{id}", { params: { path: { id }, query: { disposition, ...options } } }));
  const plan = useQuery({ ...once, queryKey: ["deletion", id, stop], queryFn: () => remove({ validate_only: true }) });
  return (
    <Confirm disabled={!plan.isSuccess || typed !== id} run={remove}>
      <NativeSelect
        label="Resources"
        data={[
          { value: "", label: "Leave them running, unmanaged" },
          { value: "stop", label: "Stop and remove them" },
        ]}
        value={stop ? "stop" : ""}
        onChange={(event) => setStop(!!event.target.value)}
      />
      <Notice tone={stop ? "bad" : "warn"}>
        {stop
          ? "Each resource is drained, stopped and removed, with the data that Forestall created for it. This cannot be undone."
          : "Nothing is restarted. Databases and active instances are handed to systemd, which starts them after a crash or reboot. The routers stop serving the group's address, which ends the sessions that use it. The group no longer fails over."}
      </Notice>
      <Loaded query={plan}>{({ resources }) => <Resources rows={resources} />}</Loaded>
      <TextInput
        label={`Type ${id} to confirm`}
        autoCapitalize="none"
        autoComplete="off"
        value={typed}
        onChange={(event) => setTyped(event.target.value)}
      />
    </Confirm>
  );
}

const Resources = ({ rows }: { rows?: Message<"Resource">[] }) => (
  <DataTable
    name="Affected resources"
    rows={rows}
    rowKey={(r) => r.id}
    empty="The group has no resources."
    columns={{
      Resource: (r) => r.id,
      State: (r) => <Status of={r.state} />,
      Node: (r) => r.node,
      Address: (r) => r.address,
    }}
  />
);
