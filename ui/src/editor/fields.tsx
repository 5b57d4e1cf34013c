import {
  Button,
  Checkbox,
  Fieldset,
  Group,
  NativeSelect,
  Textarea,
  TextInput,
  type TextInputProps,
} from "@mantine/core";
import { createContext, use, useState, type ReactNode } from "react";
import { isCollection, isScalar, isSeq, type Document } from "yaml";
import type { FieldError } from "../api/client";

// The form edits the YAML document in place, so fields that it does not show are kept.

interface Draft {
  document: Document;
  errors: FieldError[];
  edit: (change: (document: Document) => void) => void;
}

export const DraftContext = createContext<Draft>(null!);

/** Splits a field name such as "standbys[0].tier". */
export const pathOf = (field: string) =>
  field
    .split(/[.[\]]+/)
    .filter(Boolean)
    .map((key) => (/^\d+$/.test(key) ? Number(key) : key));

/** Returns a scalar as it was typed: "010" and "1.0" are not turned into 10 and 1. */
export const textOf = (node: unknown) => (isScalar(node) && node.value !== null ? (node.source ?? "") : "");

export const read = (document: Document, field: string) => textOf(document.getIn(pathOf(field), true));

/** Sets a field. An undefined value removes it, along with the sections that this leaves empty. */
export function write(document: Document, field: string, value: unknown) {
  const path = pathOf(field);
  for (let n = 1; n < path.length; n++) {
    if (!isCollection(document.getIn(path.slice(0, n))))
      document.setIn(path.slice(0, n), document.createNode(typeof path[n] === "number" ? [] : {}));
  }
  if (value !== undefined) return document.setIn(path, document.createNode(value));
  document.deleteIn(path);
  for (path.pop(); typeof path.at(-1) === "string"; path.pop()) {
    const parent = document.getIn(path);
    if (isCollection(parent) && parent.items.length === 0) document.deleteIn(path);
  }
}

export function useField(field: string) {
  const { document, errors, edit } = use(DraftContext);
  const node = document.getIn(pathOf(field), true);
  return {
    text: textOf(node),
    items: isSeq(node) ? node.items : [],
    error: errors
      .filter((e) => e.field === field || e.field.startsWith(`${field}[`) || e.field.startsWith(`${field}.`))
      .map((e) => e.description)
      .join("; "),
    set: (value: unknown) => edit((next) => write(next, field, value)),
  };
}

export interface FieldProps {
  field: string;
  label: string;
  help?: string;
  placeholder?: string | number;
  disabled?: boolean;
}

export const inputProps = ({ field, label, help, placeholder, disabled }: FieldProps) => ({
  name: field,
  label,
  disabled,
  description: help,
  placeholder: placeholder?.toString(),
  inputWrapperOrder: ["label", "input", "error", "description"] as TextInputProps["inputWrapperOrder"],
});

export function TextField(props: FieldProps & { numeric?: boolean }) {
  const { text, error, set } = useField(props.field);
  const [typed, setTyped] = useState<string>(); // keeps unfinished input such as "0."
  const change = (input: string) => {
    const value = input.trim();
    setTyped(input);
    set(props.numeric && /^-?(\d+\.?\d*|\.\d+)$/.test(value) ? Number(value) : value || undefined);
  };
  return (
    <TextInput
      {...inputProps(props)}
      inputMode={props.numeric ? "decimal" : "text"}
      error={error}
      value={typed ?? text}
      onChange={(event) => change(event.target.value)}
      onBlur={() => setTyped(undefined)}
    />
  );
}

/** A list of strings, one per line. */
export function LinesField(props: FieldProps & { rows?: number }) {
  const { items, error, set } = useField(props.field);
  const [typed, setTyped] = useState<string>();
  const change = (input: string) => {
    setTyped(input);
    set(input.trim() ? input.trim().split("\n") : undefined);
  };
  return (
    <Textarea
      {...inputProps(props)}
      rows={Math.min(Math.max(items.length + 1, props.rows ?? 4), 12)}
      spellCheck={false}
      classNames={{ input: "code" }}
      error={error}
      value={typed ?? items.map(textOf).join("\n")}
      onChange={(event) => change(event.target.value)}
      onBlur={() => setTyped(undefined)}
    />
  );
}

export function SelectField(props: FieldProps & { options: string[]; onChange?: (value: string) => void }) {
  const { text, error, set } = useField(props.field);
  const data = [...new Set(["", ...props.options, text])].map((value) => ({
    value,
    label: value || (props.placeholder ? `Default (${props.placeholder})` : "Choose…"),
  }));
  return (
    <NativeSelect
      {...inputProps({ ...props, placeholder: undefined })}
      data={data}
      error={error}
      value={text}
      onChange={({ target }) => (props.onChange ? props.onChange(target.value) : set(target.value || undefined))}
    />
  );
}

export function CheckField({ field, label }: FieldProps) {
  const { text, error, set } = useField(field);
  return (
    <Checkbox
      label={label}
      error={error}
      checked={text.toLowerCase() === "true"}
      onChange={(event) => set(event.target.checked || undefined)}
    />
  );
}

/** A list of sections that can be added and removed. */
export function ListField({
  field,
  label,
  initial,
  children,
}: FieldProps & { initial: object; children: (item: string) => ReactNode }) {
  const { edit } = use(DraftContext);
  const { items } = useField(field);
  const set = (i: number, value?: object) => edit((next) => write(next, `${field}[${i}]`, value));
  return (
    <>
      {items.map((_, i) => (
        <Fieldset key={i} legend={`${label} ${i + 1}`}>
          {children(`${field}[${i}]`)}
          <Button mt="sm" size="compact-xs" variant="default" onClick={() => set(i)}>
            Remove {label.toLowerCase()} {i + 1}
          </Button>
        </Fieldset>
      ))}
      <Group>
        <Button name={field} size="xs" variant="default" onClick={() => set(items.length, initial)}>
          Add {label.toLowerCase()}
        </Button>
      </Group>
    </>
  );
}
