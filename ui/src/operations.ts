import type { Message } from "./api/client";
import { label } from "./format";

type Operation = Message<"Operation">;

/** The kind of an operation, as a label. A pre-provision without a source is one of a group's first starts. */
export const operationName = ({ kind, source }: Operation) =>
  kind === "pre-provision" && !source ? "Start" : label(kind);

/** Drills are frequent, so lists omit them by default. A failed one is always of interest. */
export const isRoutineDrill = ({ kind, state }: Operation) => kind === "drill" && state === "succeeded";
