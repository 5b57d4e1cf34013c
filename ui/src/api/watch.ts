import { useEffect, useState } from "react";
import { queryClient } from "./queries";

/** Refreshes the page's data on every cluster event. Returns whether the stream is connected. */
export function useWatch(): boolean {
  const [connected, setConnected] = useState(false);
  useEffect(() => {
    let source: EventSource | undefined;
    let changed = false;
    const markChanged = () => {
      changed = true;
    };
    const disconnect = () => {
      source?.close();
      source = undefined;
      setConnected(false);
    };
    // A hidden tab gives up its stream: over HTTP/1.1 a browser opens only six connections to a server.
    const reconnect = () => {
      if (document.hidden) return disconnect();
      if (source) return;
      source = new EventSource("/v1/watch");
      source.onopen = () => {
        setConnected(true);
        markChanged();
      };
      source.onerror = disconnect;
      source.addEventListener("event", markChanged);
      source.addEventListener("resync", markChanged);
    };
    const refresh = () => {
      if (changed) void queryClient.invalidateQueries(undefined, { cancelRefetch: false });
      changed = false;
    };
    reconnect();
    const timers = [setInterval(reconnect, 2000), setInterval(refresh, 500)];
    return () => {
      timers.forEach(clearInterval);
      disconnect();
    };
  }, []);
  return connected;
}
