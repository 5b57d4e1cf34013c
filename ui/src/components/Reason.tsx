// Drivers enclose a workload's last output in ⟦ and ⟧, with " | " between its lines. Stored reasons
// of release 0.4.0 and earlier have a Go string instead.
const quoted = /((?:⟦[^⟧]*⟧|"(?:[^"\\]|\\.)*")(?:[;:] )?)/;
const escapes: Record<string, string> = { "\\n": "\n", " | ": "\n", "\\t": "\t", '\\"': '"', "\\\\": "\\" };

function unquote(part: string) {
  if (part.startsWith("⟦")) return part.slice(1, part.lastIndexOf("⟧")).replaceAll(" | ", "\n");
  return part.slice(1, part.lastIndexOf('"')).replace(/\\.| \| /g, (found) => escapes[found] ?? found);
}

/** A failure reason. Quoted output of several lines, such as a traceback, becomes a block. */
export function Reason({ text = "" }: { text?: string }) {
  return text.split(quoted).map((part, i) => {
    const output = unquote(part);
    if (i % 2 === 0 || !output.includes("\n")) return part;
    return (
      <samp key={i} className="excerpt code">
        {output}
      </samp>
    );
  });
}
