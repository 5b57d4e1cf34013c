import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { delimiter, join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { chromium } from "playwright-core";

export const bin = resolve(import.meta.dirname, "../../bin");
export const run = promisify(execFile);

/** Polls until check returns a truthy value, and returns that value. */
export async function until(what, check) {
  for (const deadline = Date.now() + 120_000; Date.now() < deadline; await sleep(250)) {
    const value = await check();
    if (value) return value;
  }
  throw new Error(`timed out waiting for ${what}`);
}

/** Removes dir when this process succeeds. After a failure it keeps dir and prints the path. */
export function keepOnFailure(dir) {
  process.on("exit", (code) => {
    if (code === 0) rmSync(dir, { recursive: true });
    else console.error(`logs are kept in ${dir}`);
  });
  return dir;
}

export function startBrowser() {
  const executablePath =
    process.env.CHROMIUM ??
    process.env.PATH.split(delimiter)
      .map((dir) => join(dir, "chromium"))
      .find(existsSync);
  if (!executablePath) throw new Error("install chromium, or set CHROMIUM to the browser's path");
  return chromium.launch({
    executablePath,
    args: ["--disable-gpu", "--disable-quic", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
  });
}

/** Runs "forestall dev --serve": three servers and four agents on loopback. */
export async function startCluster() {
  const dev = spawn(join(bin, "forestall"), ["dev", "--serve", "--keep"], { cwd: join(bin, "..") });
  const exited = once(dev, "exit");
  let output = "";
  for (const stream of [dev.stdout, dev.stderr]) stream.on("data", (text) => (output += text));
  await until("the cluster", () => {
    if (dev.exitCode !== null) throw new Error(output);
    return output.includes("FORESTALL_KEY=") && output.includes("#code=");
  });
  const env = Object.fromEntries([...output.matchAll(/(FORESTALL_\w+)=(\S+)/g)].map((match) => match.slice(1)));
  const cliAs = async (env, ...args) => (await run(join(bin, "forestall"), args, { env })).stdout.trim();
  return {
    env,
    cliAs,
    dir: keepOnFailure(resolve(env.FORESTALL_KEY, "../../..")),
    link: output.match(/http\S+#code=\S+/)[0],
    cli: (...args) => cliAs(env, ...args),
    json: async (...args) => JSON.parse(await cliAs(env, ...args, "-o", "json")),
    /** Signals a server, which must be a child of the dev process. */
    signal(server, signal) {
      const read = (pid, file) => {
        try {
          return readFileSync(`/proc/${pid}/${file}`, "utf8");
        } catch {
          return "";
        }
      };
      const pid = readdirSync("/proc").find(
        (pid) =>
          read(pid, "status").includes(`\nPPid:\t${dev.pid}\n`) && read(pid, "cmdline").includes(`/${server}.yaml`),
      );
      process.kill(Number(pid), signal);
    },
    async stop() {
      dev.kill("SIGINT");
      await exited;
    },
  };
}
