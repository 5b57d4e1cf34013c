import { Textarea } from "@mantine/core";
import { use, useState } from "react";
import { isMap } from "yaml";
import { DraftContext, inputProps, pathOf, textOf, useField, type FieldProps } from "./fields";

/** A map of strings, edited as NAME=VALUE lines. */
export function EnvField(props: FieldProps) {
  const { error, set } = useField(props.field);
  const [typed, setTyped] = useState<string>();
  const node = use(DraftContext).document.getIn(pathOf(props.field), true);
  const lines = isMap(node) ? node.items.map(({ key, value }) => `${textOf(key)}=${textOf(value)}`) : [];
  const multiline = lines.some((line) => line.includes("\n"));
  const change = (input: string) => {
    const entries = input
      .split("\n")
      .filter((line) => line.trim())
      .map((line) => {
        const [name = "", ...value] = line.split("=");
        return [name.trim(), value.join("=")] as const;
      });
    setTyped(input);
    set(entries.length > 0 ? new Map(entries) : undefined);
  };
  return (
    <Textarea
      {...inputProps(
        multiline ? { ...props, disabled: true, help: "A value has several lines. Use the YAML view." } : props,
      )}
      rows={Math.min(Math.max(lines.length + 1, 2), 12)}
      spellCheck={false}
      classNames={{ input: "code" }}
      error={error || (lines.some((line) => !/^[^\s=]+=/.test(line)) && "Use NAME=VALUE, without spaces in the name.")}
      value={typed ?? lines.join("\n")}
      onChange={(event) => change(event.target.value)}
      onBlur={() => setTyped(undefined)}
    />
  );
}
