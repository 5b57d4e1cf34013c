import { Textarea } from "@mantine/core";
import { use } from "react";
import { Hint } from "../components/basics";
import { DraftContext, LinesField, read, SelectField, TextField, write } from "./fields";

export function LibvirtFields() {
  const { document, edit } = use(DraftContext);
  return (
    <>
      <div className="tiles fields">
        <SelectField
          field="libvirt.storage"
          label="Storage"
          options={["shared", "local"]}
          help="local: a migration copies the disks."
        />
        <TextField field="libvirt.port" label="Guest port" numeric placeholder={22} />
        <TextField field="libvirt.migration.uri" label="Migration URI" placeholder="qemu+ssh://${host}/system" />
        <LinesField
          field="libvirt.migration.environments"
          label="Other destination environments"
          rows={1}
          help="One per line."
        />
      </div>
      <div className="tiles fields">
        <SelectField
          field="libvirt.state"
          label="Desired state"
          options={["running", "stopped"]}
          placeholder="running"
        />
        <TextField
          field="libvirt.reset_after"
          label="Reset a hung guest after"
          placeholder="never"
          help="For example 5m."
        />
        <LinesField field="libvirt.start_after" label="Start after" rows={1} help="One group per line." />
        <TextField
          field="libvirt.anti_affinity"
          label="Anti-affinity"
          help="VMs with the same name run on different hosts."
        />
      </div>
      <Hint>Adopt a running domain, or give an image for new VMs.</Hint>
      <div className="tiles fields">
        <TextField field="libvirt.adopt.domain" label="Domain to adopt" />
        <TextField field="libvirt.adopt.node" label="Its hypervisor node" />
        <TextField field="libvirt.adopt.address" label="Its IP address" />
        <TextField field="libvirt.image" label="Image" help="Path in a storage pool." />
      </div>
      {read(document, "libvirt.image") && (
        <>
          <div className="tiles fields">
            <TextField field="libvirt.template" label="Template" help="Path of the domain XML." />
            <TextField field="libvirt.cpus" label="CPUs" numeric />
            <TextField field="libvirt.memory" label="Memory" help="For example 4GiB. Set standby sizes in the YAML." />
            <LinesField field="libvirt.addresses" label="IP addresses" rows={1} placeholder="DHCP" />
            <SelectField
              field="writer_policy"
              label="Writers"
              options={["single", "multi"]}
              placeholder="single"
              help="Standby VMs need multi."
            />
          </div>
          <Textarea
            label="cloud-init user data"
            rows={4}
            spellCheck={false}
            classNames={{ input: "code" }}
            value={read(document, "libvirt.user_data")}
            onChange={({ target: { value } }) => edit((next) => write(next, "libvirt.user_data", value || undefined))}
          />
        </>
      )}
    </>
  );
}
