import { Group } from "@mantine/core";
import { CommandField } from "./CommandField";
import { CheckField, LinesField, TextField, useField } from "./fields";

/** The command of a service, or else its container image. */
export function ProgramFields() {
  const image = useField("process.image").text;
  const hasCommand = useField("process.command").items.length > 0;
  return (
    <>
      {(hasCommand || !image) && (
        <CommandField
          field="process.command"
          label="Command"
          help="The program and each argument on its own line. ${address}, ${host}, ${port}, ${data} and ${artifact} are replaced."
          placeholder={"/usr/local/bin/app\n--listen\n${address}"}
        />
      )}
      <TextField
        field="process.image"
        label="Container image"
        help="Docker or Podman runs it instead of a command."
        placeholder="registry.example.com/shop:1.3"
      />
      {image ? (
        <>
          <TextField
            field="process.container.port"
            label="Container port"
            numeric
            help="Default: the one that the image exposes."
          />
          <TextField field="process.container.entrypoint" label="Entrypoint" help="Default: the image's." />
          <LinesField
            field="process.container.args"
            label="Arguments"
            rows={2}
            help="One per line. Default: the image's."
          />
          <LinesField
            field="process.container.volumes"
            label="Volumes"
            rows={2}
            help="One SOURCE:TARGET per line, such as ${data}:/data. Add :ro for read-only."
          />
          <Group>
            <CheckField field="process.container.host_network" label="Use the host's network" />
            <CheckField field="process.container.privileged" label="Privileged" />
          </Group>
        </>
      ) : (
        <TextField field="process.artifact" label="Release" help="The value of ${artifact}. Rollouts need it." />
      )}
    </>
  );
}
