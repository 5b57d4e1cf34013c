import { useEffect, useRef } from "react";
import { ApiError } from "../api/client";
import { Hint } from "./basics";

const isPulling = (error: unknown) => error instanceof ApiError && error.reason === "PULLING";

/** Returns the options with which a mutation is repeated while a node pulls its image, until its form is closed. */
export function useRetryWhilePulling(open = true) {
  const waiting = useRef(open);
  useEffect(() => {
    waiting.current = open;
    return () => {
      waiting.current = false;
    };
  }, [open]);
  return { retry: (_: number, error: Error) => waiting.current && isPulling(error), retryDelay: 200 };
}

export function PullProgress({ of }: { of: { isPending: boolean; failureReason: Error | null } }) {
  return of.isPending && isPulling(of.failureReason) && <Hint>{of.failureReason?.message}</Hint>;
}
