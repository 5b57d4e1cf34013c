import createClient from "openapi-fetch";
import { forwarded } from "./datacenter";
import type { components, paths } from "./schema";

type Schemas = components["schemas"];
type Name<Key> = Key extends `forestall.v1.${infer Short}` ? Short : never;
/** A message of the API, by its name in the .proto files. */
export type Message<N extends Name<keyof Schemas>> = Schemas[`forestall.v1.${N}`];

export interface FieldError {
  field: string;
  description: string;
  line?: number;
}

interface Status {
  message?: string;
  details?: { reason?: string; metadata?: Record<string, string>; field_violations?: FieldError[] }[];
}

export class ApiError extends Error {
  readonly reason: string;
  readonly fields: FieldError[];

  constructor(
    readonly status: number,
    body: Status,
  ) {
    super(body.message ?? `The server responded with HTTP status ${status}.`);
    const info = body.details?.find((detail) => detail.reason);
    this.reason = info?.reason ?? "";
    this.fields = (body.details ?? [])
      .flatMap((detail) => detail.field_violations ?? [])
      .map((error, i) => ({ ...error, line: Number(info?.metadata?.[`line.${i}`]) || undefined }));
  }
}

export const hasStatus = (error: unknown, status: number) => error instanceof ApiError && error.status === status;

// The deadlines are slightly longer than the server's own, so its error wins if it is reachable.
export const api = createClient<paths>({
  fetch: (request) =>
    fetch(forwarded(request), { signal: AbortSignal.timeout(request.method === "GET" ? 6_000 : 35_000) }),
});

/** Returns the response of a call, or throws an ApiError. */
export async function call<T>(request: Promise<{ data?: T; error?: unknown; response: Response }>): Promise<T> {
  const { data, error, response } = await request.catch(() => {
    throw new ApiError(0, { message: "The server is not responding." });
  });
  if (data === undefined) throw new ApiError(response.status, error ?? {});
  return data;
}
