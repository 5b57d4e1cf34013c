import type { Message } from "./api/client";
import { label } from "./format";

type Operation = Message<"Operation">;

/** The kind of an operation, as a label. A pre-provision is a start unless it adds a standby. */
export const operationName = ({ kind, source, step }: Operation) =>
  kind === "pre-provision" && (!source || step === "activate") ? "Start" : label(kind);

/** Drills are frequent, so lists omit them by default. A failed one is always of interest. */
export const isRoutineDrill = ({ kind, state }: Operation) => kind === "drill" && state === "succeeded";
