import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { copyFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { parse, stringify } from "yaml";
import { desktop, phone, startJourney } from "./browser.js";
import { bin, run, startCluster, until } from "./cluster.js";
import { browseFleet } from "./fleet.js";
import { reviewMySQLGroup } from "./mysql.js";
import { manageReceivers } from "./notifications.js";
import { browseManyGroups } from "./overview.js";
import { freeAddress, reserve } from "./ports.js";
import { scaleAndStopService } from "./service.js";

const shop = join(bin, "shop");
const markup = '<img src=x onerror="alert(1)"> & <b>text</b>';

// The steps build on each other. Screenshots go to bin/screenshots.
test("web UI against a real cluster", async (t) => {
  const ui = await startJourney(t);
  const { open, url, button, link, field, panel, dialog, see, visit, get, capture, inspect, confirm, act, step } = ui;
  const cluster = await startCluster();
  t.after(() => cluster.stop());
  const listen = await freeAddress();
  let page = await open(cluster.link);
  const idle = () => until("the operation to end", async () => !(await get("/v1/groups/shop")).group.operation);
  const focused = (locator) => locator.and(page.locator(":focus")).waitFor();

  async function openShop() {
    await visit("Overview");
    await link("shop", panel("Groups by risk")).click();
  }

  async function apply() {
    await button("Review changes").click();
    await button("Apply").click();
    await panel("Instances").waitFor();
  }

  await step("the link signs in with a protected cookie", async () => {
    await see("No groups yet");
    assert.ok(!page.url().includes("code="));
    const [cookie] = await page.context().cookies();
    assert.deepEqual([cookie.httpOnly, cookie.sameSite], [true, "Strict"]);
    const crossSite = await page.request.post(url("/v1/holds"), {
      headers: { "Sec-Fetch-Site": "same-site" },
      data: { mode: "pause", scope: "fleet", reason: "test" },
    });
    assert.equal(crossSite.status(), 403);
    assert.match(
      (await page.request.get(url("/ui/nodes"))).headers()["content-security-policy"],
      /default-src 'none'; script-src 'self';/,
    );
  });

  await step("the form describes a synchronous MySQL group", () => reviewMySQLGroup({ ...ui, page }));

  await step("the form describes an image, and shows the progress of its pull", async () => {
    await button("New group").click();
    await field("Name").fill("boxed");
    await field("Home environment").selectOption("east");
    await field("Container image").fill("localhost/boxed:1");
    await field("Container port").fill("8000");
    await field("Volumes").fill("${data}:/data");
    await inspect("editor-image");
    await button("Review changes").click();
    await see(/\+\s+port: 8000/, dialog());
    // This cluster has no engine, so the test responds for the server.
    let calls = 0;
    const pulling = (route) =>
      route.fulfill({ status: 400, json: { message: `layer ${++calls}`, details: [{ reason: "PULLING" }] } });
    await page.route("**/v1/groups/boxed", (route) =>
      route.request().method() === "PUT" ? pulling(route) : route.fallback(),
    );
    await button("Apply", dialog()).click();
    await see(/layer [2-9]/, dialog());
    await button("Back", dialog()).click();
    await link("Discard").click();
  });

  // Agents report their first forecasts after 10 s, which the steps above mostly cover.
  await step("the forecast shows the hosts before there is any group", async () => {
    await see(/^Node /, panel("Forecast"));
    await panel("Forecast").getByRole("link", { name: "Show all" }).click();
    const row = field("Steady series").getByRole("row", { name: "Node east-1" }).first();
    await see("Too new", row);
    await row.locator("summary").click();
    await page.getByRole("img", { name: "of Node east-1 over time" }).first().locator("canvas").waitFor();
    await see("set monitoring.prometheus");
    await see("No forecast has been checked yet", panel("Accuracy"));
    await capture("forecast-empty");
    await visit("Overview");
  });

  await step("a group is created by form, with errors at the field", async () => {
    await button("New group").click();
    await field("Name").fill("shop");
    await field("Home environment").selectOption("east");
    await field("Client address").fill(listen);
    await field("Command").fill("${artifact} serve --listen ${address} --data ${data}");
    await field("Environment variables").fill("MODE=a=b c\nLEVEL=010");
    await field("Start timeout").fill("2m");
    await field("Metrics path").fill("/metrics");
    await field("Trusted proxies").fill("balancer");
    await field("Path prefixes").fill("api");
    await field("Redirect to HTTPS from").fill("80");
    await field("Routing nodes").fill("west-1");
    await field("Horizon").fill("2m");
    await field("Release").fill(shop);
    await field("Memory limit").fill("256MiB");
    await button("Add probe").click();
    await field("Path").fill("/healthz");
    await button("Add rule").click();
    await field("Keep these standbys at all times").uncheck();
    await field("From a score of").fill("30");
    await field("Autonomy").selectOption("approve");
    await field("Pre-provision at").fill("90");
    await button("Review changes").click();
    await field("Pre-provision at").and(page.locator("[aria-invalid=true]")).waitFor();
    const invalid = ["Trusted proxies", "Path prefixes", "Redirect to HTTPS from"].map(field);
    for (const input of invalid) await input.and(page.locator("[aria-invalid=true]")).waitFor();
    await inspect("editor-form");
    for (const input of invalid) await input.clear();
    await field("Protocol").selectOption("http");
    await field("Pre-provision at").fill("35");
    await button("Review changes").click();
    await see(/\+\s+preprovision: 35/, dialog());
    await see("Dry-run plan", dialog());
    await see("read as one program name", dialog());
    await inspect("editor-review");
    assert.equal((await get("/v1/groups")).groups, undefined);
    await button("Back").click();
    await button("Split at spaces").click();
    await apply();
    await see("Active", panel("Instances"));
    await link("Start", panel("Operations")).waitFor();
    const { spec } = (await get("/v1/groups/shop")).group;
    assert.deepEqual(
      [spec.process.command.length, spec.process.env, spec.start_timeout, spec.metrics.path],
      [6, { MODE: "a=b c", LEVEL: "010" }, "120s", "/metrics"],
    );
  });

  await step("the score chart and the overview use the standby rule's threshold", async () => {
    assert.match(await field("Failure Score over time").getAttribute("aria-description"), /^Pre-provision at 30, Move/);
    assert.equal((await get("/v1/group-summaries")).groups[0].preprovision, 30);
  });

  await step("failing groups stand out among 200, and instances show their shares", () =>
    browseManyGroups({ ...ui, page }),
  );

  await step("a remedy opens the editor at its field, in the form or in YAML", async () => {
    await link("Edit the standby rules").click();
    await focused(button("Add rule"));
    await page.goto(url("/ui/groups/shop/edit?field=policy.windows"));
    await focused(field("Group spec"));
    assert.equal(await field("Group spec").evaluate((e) => e.value.slice(e.selectionStart, e.selectionEnd)), "policy:");
    await link("Discard").click();
  });

  await step("a concurrent edit is detected, and YAML and form edits are both kept", async () => {
    await link("Edit").click();
    await field("Move at").fill("70");
    const { spec } = (await get("/v1/groups/shop")).group;
    spec.listen.hold_max = 77;
    assert.ok((await page.request.put(url("/v1/groups/shop"), { data: { spec } })).ok());
    await button("Review changes").click();
    await see("hold_max: 77", panel("This group changed while you were editing"));
    await button("Load the current spec").click();
    await field("Horizon").fill("3m");
    await page.getByText("YAML", { exact: true }).click();
    const draft = parse(await field("Group spec").inputValue());
    assert.equal(draft.policy.activate, undefined);
    Object.assign(draft.policy, {
      activate: 60,
      canary: { soak: "2s" },
      ramp: { steps: [50, 100], soak: "2s", max_latency: 100 },
      drill_age: "0s",
      drain_timeout: "2s",
      autonomy_for: { "pre-provision": "auto" },
    });
    await field("Group spec").fill(stringify({ ...draft, polcy: 1 }));
    await button("Review changes").click();
    await see(/Line \d+: polcy/);
    await inspect("editor-yaml");
    await field("Group spec").fill(stringify(draft));
    await apply();
    const stored = (await get("/v1/groups/shop")).group.spec;
    assert.deepEqual(
      [stored.listen.hold_max, stored.policy.horizon, stored.policy.canary.soak, stored.policy.activate],
      [77, "180s", "2s", 60],
    );
  });

  await step("a switchover without a standby is refused, with a button for the remedy", async () => {
    await button("Switchover").click();
    await see("would be refused", dialog());
    assert.ok(await button("Switchover", dialog()).isDisabled());
    await inspect("action-refused");
    await link("Add a standby", dialog()).click();
    await see("Add standby: shop");
    await button("Back", dialog().filter({ hasText: "Add standby: shop" })).click();
  });

  await step("a leak raises the score, and the move is approved on a phone", async () => {
    const load = spawn(shop, ["load", "--target", listen, "--rate", "20"], { stdio: ["pipe", "ignore", "ignore"] });
    t.after(() => load.kill("SIGKILL"));
    const score = async () => Number(await field("Failure Score of shop-1").getAttribute("aria-valuenow"));
    await until("a low score", async () => (await score()) < 35);
    const { resource } = await get("/v1/resources/shop-1");
    await run(shop, ["inject", "--target", resource.address, "--fault", "memory-leak", "--seconds", "100"]);
    await until("a high score", async () => (await score()) >= 60);
    await button("Approve", panel("Diagnosis")).waitFor();
    await see(/at this rate, limit in about \d/, panel("Contributing metrics"));
    await page.getByRole("main").getByRole("link", { name: "Forecast" }).click();
    const leak = page.getByRole("region", { name: /^memory\.\w+ of shop-1 on / }).first();
    await see(/^\d+% likely to fail within 3 min$/, leak);
    await see(/^Plan: .*approval/, leak);

    await visit("Overview");
    await see("Switchover", panel("Pending approvals"));
    await link("Open the operation", panel("Alerts")).waitFor();
    await capture("overview-approval");
    await ui.resize(phone);
    const tap = async (target) => {
      const { x, width } = await target.boundingBox();
      assert.ok(x >= 0 && x + width <= phone.width, "the button is cut off");
      await target.tap();
    };
    await tap(button("Approve"));
    await see("shop-1 → shop-2", dialog());
    await dialog().getByLabel("Reason").fill("from a phone");
    await tap(button("Approve", dialog()));
    await dialog().waitFor({ state: "detached" });
    await ui.resize(desktop);
    await panel("Groups by risk").getByRole("link", { name: "shop" }).click();
    await field("Traffic to shop-2").and(page.locator('[aria-valuenow="100"]')).waitFor();
    await idle();
    await see("Succeeded", panel("Operations").getByRole("row", { name: "Switchover" }));
    for (const name of ["Requests", "Errors", "Latency (p95)"]) await ui.onFirstScreen(field(`${name} over time`));
    await inspect("group");
  });

  await step("each step of the timeline shows its own result", async () => {
    await panel("Operations").getByRole("link", { name: "Switchover" }).first().click();
    await see("approved by", panel("Timeline"));
    const text = await page.getByRole("main").innerText();
    assert.match(text, /Ramp-50\s+[\d.,]+ m?s\s+shop-2 passed at 50 % of traffic/);
    assert.doesNotMatch(text, /approval needed/);
    await act("Mark true");
    await see("True prediction");
    await inspect("operation");
  });

  await step("actions work by keyboard, and users' text stays text", async () => {
    await openShop();
    await button("More").press("Enter");
    await page.locator("[role=menu]:focus-within").waitFor();
    await ui.audit("group-menu");
    await ui.menuItem("Pause").press("Enter");
    await dialog().locator("input:focus").waitFor();
    await page.keyboard.insertText(markup);
    await page.keyboard.press("Enter");
    await see(markup);
    await act("End pause");
    await ui.choose("Maintenance");
    await confirm("Maintenance");
    await act("End maintenance");
    await page.goto(url("/ui/events?search=onerror"));
    await see((await get("/v1/identity")).name, page.getByRole("row").filter({ hasText: markup }));
    assert.equal(await page.locator("main img").count(), 0);
  });

  await step("a rollout shows its canary comparison and can be cancelled", async () => {
    const release = join(cluster.dir, "shop-2.0");
    await copyFile(shop, release);
    await openShop();
    await idle();
    await button("Rollout").click();
    await dialog().getByLabel("New release").fill(release);
    await field("Traffic steps (%)").fill("25, 100");
    await see("guards passed", dialog());
    await inspect("action-rollout");
    await confirm("Rollout");
    await ui.onFirstScreen(button("Cancel operation", panel("Diagnosis")));
    await ui.audit("group-rollout");
    await visit("Rollouts");
    await panel("Recent rollouts").getByRole("link", { name: "Rollout" }).click();
    await see("(canary)", panel("Canary comparison"));
    await see("receives 25% of the group’s traffic");
    await see(/^Pass$/, field("Checks").getByRole("row", { name: "Unanswered requests" }));
    await see(/0 of \d instances updated/, panel("Timeline"));
    for (const name of ["(current)", "(canary)"])
      await see(/\d\/s/, field("Requests over time").locator("tr", { hasText: name }));
    await inspect("rollout");
    await act("Cancel operation");
    await see(/^Rolled back$/, panel("Timeline"));
    await see("Interrupted", panel("Timeline"));
  });

  await step("after a move, a new standby defaults to another failure domain", async () => {
    await openShop();
    await ui.choose("Add standby");
    await see(/on east-\d in east/, dialog());
    assert.equal(await dialog().getByText("overrides the guard").count(), 0);
    await field("Environment").selectOption("west");
    await see("one outage could stop both", dialog());
    await capture("action-add-standby");
    await field("Environment").selectOption("");
    await confirm("Add standby");
    await see("all routers of the group would be lost with west-1", panel("Protection"));
    await see("Checked at", panel("Protection"));
    await see("Loss of the environment", panel("Protection"));

    await link("Edit the routing nodes").click();
    await focused(field("Routing nodes"));
    await link("Discard").click();
  });

  await step("nodes and environments have pages, and large tables are sorted and filtered", async () => {
    await idle();
    await browseFleet({ ...ui, cluster, page });
  });

  await step("a drill and a failover run from their plans", async () => {
    for (const name of ["Drill", "Failover"]) {
      await idle();
      await ui.choose(name);
      await confirm(name);
      if (name === "Drill") await page.getByLabel("Show passed drills").check();
      await see("Succeeded", panel("Operations").getByRole("row", { name }).first());
    }
  });

  await step("a service is scaled, stopped and started, and an edit keeps it stopped", () =>
    scaleAndStopService({ ...ui, page }),
  );

  await step("a receiver is added, tested and removed", () => manageReceivers(ui, cluster));

  await step("every page renders at both widths, and in the dark theme", async () => {
    for (const name of ["Overview", "Operations", "Rollouts", "Nodes", "Models", "Events"]) {
      await visit(name);
      await page.getByRole("table").first().waitFor();
      await inspect(name.toLowerCase());
    }
    for (const name of ["Forecast", "Cost", "Datacenters", "Security"]) {
      await visit(name);
      await page.getByRole("heading", { level: 1, name }).waitFor();
      await inspect(name.toLowerCase());
    }
    await button("Rotate keys").click();
    await see("clients will stop trusting", dialog());
    await capture("action-rotate");
    await dialog().getByLabel("Grace period").fill("24");
    await dialog().getByText("clients will stop trusting").waitFor({ state: "detached" });
    await button("Back").click();
    await visit("Nodes");
    await button("Run checks").click();
    await page.getByRole("cell", { name: "host 127.0.0.1" }).waitFor();
    await capture("checks");
    await button("Dark theme").click();
    await openShop();
    await field("Failure Score over time").waitFor();
    await capture("group-dark");
    await ui.resize(phone);
    await ui.audit("group-dark-phone");
  });

  await step("signing out ends the session, and the link works only once", async () => {
    await button("Sign out").click();
    await see("Sign in to Forestall");
    page = await open(cluster.link);
    await see("already used");
    await inspect("sign-in");
  });

  await step("a viewer on the main port cannot act, and loses the session when revoked", async () => {
    const viewer = { HOME: cluster.dir };
    const address = cluster.env.FORESTALL_ADDR.split(",")[0];
    const file = join(cluster.dir, "viewer.token");
    await writeFile(file, await cluster.cli("token", "create", "--role", "viewer", "--name", "auditor"));
    await cluster.cliAs(viewer, "--addr", address, "login", file);
    page = await open(`https://${address}/ui/groups/shop${new URL(await cluster.cliAs(viewer, "ui")).hash}`);
    await see("auditor (viewer)");
    await see("requires the operator role", panel("Logs"));
    assert.equal((await page.request.get(url("/v1/groups/shop/logs"))).status(), 403);
    assert.ok((await page.context().cookies())[0].secure);
    for (const name of ["Switchover", "Rollout"]) assert.ok(await button(name).isDisabled(), name);
    await button("More").click();
    for (const name of ["Failover", "Drill", "Pause", "Maintenance", "Delete"])
      assert.ok(await ui.menuItem(name).isDisabled(), name);
    const response = await page.request.post(url("/v1/groups/shop/operations"), {
      data: { kind: "drill", reason: "test" },
    });
    assert.equal(response.status(), 403);
    await cluster.cli("token", "revoke", "auditor", "--yes");
    await see("Sign in to Forestall");
  });

  await step("a bearer token works until it is revoked", async () => {
    const headers = { Authorization: `Bearer ${await cluster.cli("token", "create-api", "script")}` };
    const status = async () => (await fetch(new URL("/v1/groups", cluster.link), { headers })).status;
    assert.equal(await status(), 200);
    await cluster.cli("token", "revoke", "api.script", "--yes");
    assert.equal(await status(), 403);
  });

  await step("the view and its history survive the loss of the leader", async () => {
    const { leader, servers } = await cluster.json("status");
    const [viewed, third] = servers.filter((server) => server.id !== leader);
    page = await open((await cluster.cli("ui", "--addr", viewed.address)).replace("#", "groups/shop#"));
    await field("Failure Score over time").waitFor();
    cluster.signal(third.id, "SIGSTOP"); // holds up the election until the banner was seen
    cluster.signal(leader, "SIGKILL");
    await see("The data on this page is stale");
    await see("Active", panel("Instances"));
    await capture("stale");
    cluster.signal(third.id, "SIGCONT");
    await see("Live ·");
    await cluster.cli("pause", "on", "group", "shop", "--reason", "after the election", "--yes");
    await see("after the election");
    const { series } = await cluster.json("group", "history", "shop");
    assert.ok(
      series.some(
        (s) => s.resource === "shop-1" && s.signal === "score" && s.values[0] < 35 && Math.max(...s.values) >= 60,
      ),
    );
  });

  await t.test("ports reserved by Go are not available to these tests", async () =>
    assert.equal(await reserve(cluster.env.FORESTALL_ADDR.split(":").at(-1)), false),
  );

  await ui.finish();
});
