import { isMap, isScalar, parseDocument } from "yaml";

/** Focuses the form's control for a field. It returns false if the form has none. */
export function focusField(field: string): boolean {
  const [control] = document.getElementsByName(field);
  control?.focus();
  control?.scrollIntoView({ block: "center" });
  return !!control;
}

/** Returns the line of a field in YAML text, or that of its closest section if it is not set. */
export function lineOf(text: string, field: string): number {
  let node: unknown = parseDocument(text).contents;
  let offset = text.length;
  for (const name of field.split(".")) {
    const pair = isMap(node) ? node.items.find(({ key }) => isScalar(key) && key.value === name) : undefined;
    if (!isScalar(pair?.key)) break;
    offset = pair.key.range?.[0] ?? offset;
    node = pair.value;
  }
  return text.slice(0, offset).split("\n").length;
}

export function selectLine(textarea: HTMLTextAreaElement | null, line = 1) {
  if (!textarea) return;
  const lines = textarea.value.split("\n").slice(0, line);
  const end = lines.join("\n").length;
  textarea.setSelectionRange(end, end);
  textarea.focus(); // scrolls to the caret
  textarea.setSelectionRange(end - (lines.at(-1)?.length ?? 0), end);
}
