import { Button, Stack, Text } from "@mantine/core";
import { Notice } from "../components/basics";
import { LinesField, textOf, useField, type FieldProps } from "./fields";

export function CommandField(props: FieldProps) {
  const { items, set } = useField(props.field);
  return (
    <Stack gap="xs">
      <LinesField {...props} />
      <CommandWarning command={items.map(textOf)} onSplit={set} />
    </Stack>
  );
}

/** Warns about a program name that looks like a whole command line. It is valid, because a path may contain spaces. */
export function CommandWarning({ command = [], onSplit }: { command?: string[]; onSplit?: (words: string[]) => void }) {
  const [program = ""] = command;
  if (command.length !== 1 || !/\s/.test(program)) return null;
  const needsShell = /["'`\\|&;<>*~]|\$(?!\{)|^\w+=/.test(program);
  return (
    <Notice tone="warn" title="The whole command is read as one program name">
      <Text>No shell splits it. Put the program and each argument on its own line.</Text>
      {onSplit && !needsShell && (
        <Button mt={6} size="xs" variant="default" onClick={() => onSplit(program.trim().split(/\s+/))}>
          Split at spaces
        </Button>
      )}
    </Notice>
  );
}
