const key = "forestall-datacenter";

/** The datacenter to which this tab's calls are forwarded. It is empty for the server's own. */
export const selectedDatacenter = sessionStorage.getItem(key) ?? "";

/** Opens a page as another datacenter shows it. The reload discards all cached data. */
export function openDatacenter(name: string, path = "/") {
  sessionStorage.setItem(key, name);
  location.assign(`/ui${path}`);
}

export const inDatacenter = (name = "") => ({ [key]: name });

// These calls must keep working while the selected datacenter is unreachable.
const neverForwarded = ["/v1/identity", "/v1/session", "/v1/federation"];

export function forwarded(request: Request): Request {
  if (selectedDatacenter && !request.headers.has(key) && !neverForwarded.includes(new URL(request.url).pathname))
    request.headers.set(key, selectedDatacenter);
  return request;
}
