import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, readFile, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { stringify } from "yaml";
import { bin, keepOnFailure, run, startBrowser, until } from "./cluster.js";
import { startIssuer } from "./issuer/issuer.js";
import { freeAddress } from "./ports.js";

// The steps build on each other.
test("single sign-on, approvals and key rotation", async (t) => {
  const dir = keepOnFailure(await mkdtemp(join(tmpdir(), "forestall-oidc-")));
  const [listen, gossip, web, issuer, callback] = await Promise.all(Array.from({ length: 5 }, freeAddress));
  const client = {
    client_id: "forestall",
    client_secret: "secret-of-the-test",
    redirect_uris: [`http://${web}/ui/`, `http://${callback}/callback`],
  };
  const users = { ann: ["staff", "sre"], bob: ["staff", "east"], guest: ["sales"], unverified: ["sre"] };
  t.after(await startIssuer(issuer, client, users));
  const browser = await startBrowser();
  t.after(() => browser.close());

  await run(join(bin, "forestall-server"), ["init", "-cluster", "sso", "-servers", "s1", "-out", join(dir, "trust")]);
  await writeFile(join(dir, "secret"), `${client.client_secret}\n`);
  const config = {
    id: "s1",
    data_dir: join(dir, "s1"),
    tls_dir: join(dir, "trust/s1"),
    listen,
    gossip,
    bootstrap_expect: 1,
    web: { listen: web },
    oidc: {
      issuer: `http://${issuer}`,
      client_id: client.client_id,
      client_secret_file: join(dir, "secret"),
      roles: [
        { member_of: "staff", role: "viewer" },
        { member_of: "east", role: "operator", environments: ["east"] },
        { member_of: "sre", role: "admin" },
      ],
    },
  };
  await writeFile(join(dir, "s1.yaml"), stringify(config));
  const server = spawn(join(bin, "forestall-server"), ["-config", join(dir, "s1.yaml")]);
  const exited = once(server, "exit");
  let log = "";
  server.stderr.on("data", (text) => (log += text));
  t.after(async () => {
    server.kill();
    await exited;
    await writeFile(join(dir, "s1.log"), log);
  });
  await until("the server", () => {
    assert.equal(server.exitCode, null, log);
    return log.includes("became leader");
  });

  const button = (within, name) => within.getByRole("button", { name, exact: true });
  const see = (page, text) => page.getByText(text).first().waitFor();
  const cli = (...args) => run(join(bin, "forestall"), args, { env: { HOME: dir } });

  async function open(url) {
    const context = await browser.newContext({ viewport: { width: 1360, height: 900 }, reducedMotion: "reduce" });
    context.setDefaultTimeout(90_000);
    const page = await context.newPage();
    await page.goto(url);
    return page;
  }

  async function atIssuer(page, user) {
    await page.locator("[name=login]").fill(user);
    await page.locator("[name=password]").fill("any");
    await button(page, "Sign-in").click();
    await button(page, "Continue").click();
    return page;
  }

  async function signIn(user) {
    const page = await open(`http://${web}/ui/security`);
    await button(page, "Sign in with single sign-on").click();
    return atIssuer(page, user);
  }

  async function confirm(page, name) {
    await button(page, name).click();
    await page.getByRole("dialog").getByLabel("Reason").fill("planned");
    await button(page.getByRole("dialog"), name).click();
    await page.getByRole("dialog").waitFor({ state: "detached" });
  }

  async function applyEnvironment(id, capacity) {
    const file = join(dir, "environment.yaml");
    await writeFile(file, stringify({ schema: "forestall.environment/v1", id, failure_domain: [id], capacity }));
    return cli("environment", "apply", "-f", file);
  }

  await t.test("rejects users without a role or a verified address, and foreign redirects", async () => {
    const guest = await signIn("guest");
    await see(guest, 'none of your groups ["sales"] has a role');
    await guest.goto(`http://${web}/ui/?code=x&state=y`);
    await see(guest, "not started in this tab");
    await guest.close();
    const unverified = await signIn("unverified");
    await see(unverified, "has not verified your email address");
    await unverified.close();
  });

  await t.test("the CLI gets the roles of all of a user's groups", async () => {
    const ca = join(dir, "trust/s1/ca.crt");
    const login = cli("--addr", listen, "--cacert", ca, "login", "--oidc", "--callback-port", callback.split(":")[1]);
    t.after(() => login.child.kill());
    let prompt = "";
    login.child.stderr.on("data", (text) => (prompt += text));
    await atIssuer(await open(await until("the link", () => prompt.match(/(http\S+)\n/)?.[1])), "bob");
    assert.match((await login).stdout, /oidc:bob@example.com .* viewer; operator in environments east/);
    await applyEnvironment("east", 1);
    await assert.rejects(applyEnvironment("west", 1), /is limited to/);
  });

  const page = await signIn("ann");
  await see(page, "oidc:ann@example.com (admin)");

  await t.test("sessions survive a rotation that is started in the UI", async () => {
    const stored = () => readFile(join(dir, ".config/forestall/sso-oidc/ca.crt"), "utf8");
    const before = await stored();
    await confirm(page, "Rotate keys");
    await see(page, "key rotation completed");
    await cli("status");
    assert.ok(!(await stored()).includes(before));
    await cli("status");
  });

  await t.test("a change waits for approval in the UI", async () => {
    await confirm(page, "Require approval");
    await assert.rejects(applyEnvironment("east", 2), /needs a second person's approval/);
    await button(page, "Approve").waitFor();
    await page.screenshot({ path: join(bin, "screenshots/security.png"), fullPage: true, caret: "initial" });
    await confirm(page, "Approve");
    await applyEnvironment("east", 2);
    await see(page, "approved by oidc:ann@example.com");
    const [download] = await Promise.all([page.waitForEvent("download"), button(page, "Export").click()]);
    const exported = await readFile(await download.path(), "utf8");
    const records = exported.trim().split("\n").map(JSON.parse);
    assert.ok(records.some((r) => r.actor === "oidc:bob@example.com" && r.target === "west" && r.result === "denied"));
    assert.ok(!(exported + log).includes(client.client_secret));
  });
});
