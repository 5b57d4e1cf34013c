import assert from "node:assert/strict";
import { join } from "node:path";
import { bin } from "./cluster.js";

/** Creates a service, and scales, stops, edits and starts it. */
export async function scaleAndStopService({
  page,
  url,
  get,
  button,
  link,
  field,
  panel,
  dialog,
  see,
  choose,
  inspect,
}) {
  const spec = {
    id: "cart",
    kind: "service",
    driver: "process",
    writer_policy: "multi",
    home: "east",
    process: { command: [join(bin, "shop"), "serve", "--listen", "${address}", "--data", "${data}"] },
    probes: [{ name: "health", type: "http", http: { path: "/healthz", statuses: "200-299,401" } }],
  };
  const created = await page.request.put(url("/v1/groups/cart"), { data: { spec } });
  assert.ok(created.ok(), await created.text());
  const stored = async () => (await get("/v1/groups/cart")).group.spec;
  const submit = async (name) => {
    await button(name, dialog()).click();
    await dialog().waitFor({ state: "detached" });
  };
  const { probes } = await stored();
  await page.goto(url("/ui/groups/cart"));
  await see("1 of 1 serving");

  await choose("Scale");
  await field("Active instances").fill("0");
  assert.ok(await button("Scale", dialog()).isDisabled());
  await field("Active instances").fill("2");
  await inspect("action-scale");
  await submit("Scale");
  await see("2 of 2 serving");

  await choose("Stop");
  await see("Clients cannot reach the service", dialog());
  assert.equal((await stored()).state, undefined);
  await submit("Stop");
  await page.locator("h1 + .status").filter({ hasText: "Stopped" }).waitFor();
  assert.equal(await button("Switchover").count(), 0);
  await inspect("group-stopped");

  await link("Edit").click();
  await field("Horizon").fill("3m");
  await button("Review changes").click();
  await button("Apply").click();
  await panel("Instances").waitFor();
  const edited = await stored();
  assert.deepEqual([edited.policy.horizon, edited.state, edited.probes], ["180s", "stopped", probes]);

  await button("Start").click();
  await submit("Start");
  await see("2 of 2 serving");
}
