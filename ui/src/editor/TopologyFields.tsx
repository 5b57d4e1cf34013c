import { TextInput } from "@mantine/core";
import { use, useState } from "react";
import { isMap } from "yaml";
import { CheckField, DraftContext, inputProps, LinesField, pathOf, read, TextField, write } from "./fields";

function LabelsField({ field }: { field: string }) {
  const { document, errors, edit } = use(DraftContext);
  const [typed, setTyped] = useState<string>();
  const node = document.getIn(pathOf(field));
  const stored = isMap(node) ? node.items.map(({ key, value }) => `${String(key)}=${String(value)}`) : [];
  const change = (input: string) => {
    const pairs = input
      .split(",")
      .filter((pair) => pair.trim())
      .map((pair): [string, string] => {
        const [key = "", ...value] = pair.split("=");
        return [key.trim(), value.join("=").trim()];
      });
    setTyped(input);
    edit((next) => write(next, field, pairs.length > 0 ? Object.fromEntries(pairs) : undefined));
  };
  return (
    <TextInput
      {...inputProps({ field, label: "Host labels", placeholder: "any", help: "Such as role=database, disk=ssd." })}
      error={errors.find((e) => e.field.startsWith(field))?.description}
      value={typed ?? stored.join(", ")}
      onChange={(event) => change(event.target.value)}
      onBlur={() => setTyped(undefined)}
    />
  );
}

export function HostFields({ field }: { field: string }) {
  return (
    <>
      <LinesField field={`${field}.names`} label="Hosts" rows={1} placeholder="any" help="One node per line." />
      <LabelsField field={`${field}.labels`} />
    </>
  );
}

export function StandbyOptionFields({
  rule,
  holdsData,
  synchronous,
}: {
  rule: string;
  holdsData: boolean;
  synchronous: boolean;
}) {
  const canDelay = ["postgres", "mysql"].includes(read(use(DraftContext).document, "driver"));
  return (
    <>
      <div className="tiles fields">
        <HostFields field={`${rule}.hosts`} />
        <TextField
          field={`${rule}.priority`}
          label="Priority"
          numeric
          placeholder={0}
          help="The highest is preferred."
        />
        {canDelay && <TextField field={`${rule}.delay`} label="Replay delay" placeholder="none" help="Such as 1h." />}
      </div>
      {holdsData && <CheckField field={`${rule}.no_promotion`} label="Never promote these standbys" />}
      {synchronous && <CheckField field={`${rule}.no_sync`} label="Commits never wait for these standbys" />}
    </>
  );
}
