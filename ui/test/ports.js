// Allocates ports with the same reservations as internal/host/portlock and the same range as internal/host/local.
import { randomInt } from "node:crypto";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { createServer } from "node:net";

const [firstPort, portCount] = [10000, 10000];

async function bound(socket) {
  try {
    await once(socket, "listening");
    return true;
  } catch (error) {
    if (error.code === "EADDRINUSE") return false;
    throw error;
  }
}

/** Reserves a port until this process exits. Returns false if it is already reserved. */
export const reserve = (port) => bound(createServer().listen(`\0forestall-port-${port}`.padEnd(108, "\0")).unref());

async function bindable(port) {
  const tcp = createServer().listen(port, "127.0.0.1");
  if (!(await bound(tcp))) return false;
  await once(tcp.close(), "close");
  const udp = createSocket("udp4").bind(port, "127.0.0.1");
  const free = await bound(udp);
  await once(udp.close(), "close");
  return free;
}

/** Returns a reserved loopback address that is free for TCP and UDP. */
export async function freeAddress() {
  for (let i = 0, start = randomInt(portCount); i < portCount; i++) {
    const port = firstPort + ((start + i) % portCount);
    if ((await reserve(port)) && (await bindable(port))) return `127.0.0.1:${port}`;
  }
  throw new Error(`no free ports between ${firstPort} and ${firstPort + portCount}`);
}
