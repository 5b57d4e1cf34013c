import { Stack, Text } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { use, type ReactNode } from "react";
import { api, call } from "../api/client";
import { useDrivers } from "../api/queries";
import { CheckField, DraftContext, LinesField, ListField, read, SelectField, TextField } from "./fields";

// Fields of the drivers whose spec lists existing members.

function Roles({ children }: { children?: ReactNode }) {
  const { document } = use(DraftContext);
  const driver = useDrivers().data?.drivers?.find((d) => d.driver === read(document, "driver"));
  return (
    <div className="tiles fields">
      <SelectField field="kind" label="Kind" options={driver?.kinds ?? []} />
      <SelectField
        field="writer_policy"
        label="Writers"
        options={["multi", "single"]}
        placeholder="single"
        help="multi: members may serve at the same time."
      />
      {children}
    </div>
  );
}

interface MembersProps {
  field: string;
  label: string;
  defaultNode?: string;
  children: (member: string) => ReactNode;
}

function Members({ field, label, defaultNode, children }: MembersProps) {
  const query = useQuery({ queryKey: ["nodes"], queryFn: () => call(api.GET("/v1/nodes")) });
  const nodes = query.data?.nodes?.map((n) => n.id ?? "") ?? [];
  return (
    <ListField field={field} label={label} initial={{}}>
      {(member) => (
        <Stack gap="sm">
          <div className="tiles fields">
            {children(member)}
            <SelectField field={`${member}.node`} label="Node" options={nodes} placeholder={defaultNode} />
          </div>
          <CheckField field={`${member}.standby`} label="Standby" />
        </Stack>
      )}
    </ListField>
  );
}

export function ExternalFields() {
  const network = read(use(DraftContext).document, "kind") === "network";
  const command = "Optional. One argument per line. ${epoch}, ${name}, ${host} and ${port} are replaced.";
  return (
    <>
      <Roles />
      <Text size="sm">Forestall watches these endpoints and shifts traffic. It never starts or stops them.</Text>
      <Members field="external.endpoints" label="Endpoint" defaultNode="automatic">
        {(endpoint) => (
          <>
            <TextField field={`${endpoint}.address`} label="Address" placeholder={network ? "host" : "host:port"} />
            <TextField field={`${endpoint}.name`} label="Endpoint name" help="Default: from the address." />
            {network ? (
              <LinesField
                field={`${endpoint}.interfaces`}
                label="Interfaces"
                rows={1}
                placeholder="all"
                help="One per line."
              />
            ) : (
              <TextField field={`${endpoint}.pid_file`} label="PID file" help="Default: found by the port." />
            )}
          </>
        )}
      </Members>
      {network && (
        <div className="tiles fields">
          <TextField
            field="external.snmp.community_file"
            label="SNMPv2c community file"
            help="Default community: public."
          />
          <TextField field="external.snmp.user" label="SNMPv3 user" />
          <TextField field="external.snmp.auth_file" label="Authentication file" />
          <TextField field="external.snmp.privacy_file" label="Privacy file" />
          <TextField field="external.snmp.interval" label="Poll interval" placeholder="10s" />
          <TextField field="external.snmp.max_loss" label="Loss limit (%)" numeric placeholder={5} />
        </div>
      )}
      <LinesField field="external.activate" label="Activate command" rows={1} help={command} />
      <LinesField field="external.deactivate" label="Deactivate command" rows={1} help={command} />
    </>
  );
}

export function SystemdFields() {
  return (
    <>
      <Roles>
        <SelectField
          field="systemd.standby_tier"
          label="Standby tier"
          options={["warm", "hot"]}
          placeholder="warm"
          help="warm: standby units are stopped."
        />
      </Roles>
      <Members field="systemd.units" label="Unit">
        {(unit) => (
          <>
            <TextField field={`${unit}.name`} label="Unit name" help="For example nginx.service." />
            <TextField field={`${unit}.port`} label="Port" numeric />
          </>
        )}
      </Members>
    </>
  );
}
