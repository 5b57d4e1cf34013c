// Drivers enclose a workload's last output in ⟦ and ⟧, with " | " between its lines. Stored reasons
// of release 0.4.0 and earlier have a Go string instead.
const quoted = /((?:⟦[^⟧]*⟧|"(?:[^"\\]|\\.)*")(?:[;:] )?)/;
const escapes: Record<string, string> = { "\\n": "\n", " | ": "\n", "\\t": "\t", '\\"': '"', "\\\\": "\\" };

function unquote(part: string) {
  if (part.startsWith("⟦")) return part.slice(1, part.lastIndexOf("⟧")).replaceAll(" | ", "\n");
  return part.slice(1, part.lastIndexOf('"')).replace(/\\.| \| /g, (found) => escapes[found] ?? found);
}

const Excerpt = ({ text }: { text: string }) => <samp className="excerpt code">{text}</samp>;

/** A workload's last output, with or without its marks. */
export const Output = ({ text }: { text: string }) => <Excerpt text={text.startsWith("⟦") ? unquote(text) : text} />;

/** A failure reason. Quoted output of several lines, such as a traceback, becomes a block. */
export function Reason({ text = "" }: { text?: string }) {
  return text.split(quoted).map((part, i) => {
    const output = unquote(part);
    return i % 2 === 0 || !output.includes("\n") ? part : <Excerpt key={i} text={output} />;
  });
}
