import assert from "node:assert/strict";
import { until } from "./cluster.js";

/** Checks the node and environment pages, and large tables. The group shop must be active. */
export async function browseFleet({ cluster, page, url, button, field, panel, see, visit, get, act, inspect }) {
  const active = (await get("/v1/groups/shop")).group.resources.find((r) => r.role === "serving");
  const { nodes } = await get("/v1/nodes");
  const link = (name, within) => within.getByRole("link", { name, exact: true }).first();

  await visit("Nodes");
  await link(active.node, panel("Agents")).click();
  await see(`of ${nodes.find((n) => n.id === active.node).slots} slots used`, panel("Details"));
  await see(/^Memory: .+iB of .+iB$/, panel("Usage"));
  await field("CPU over time").locator("canvas").waitFor();
  await see(active.id, panel("Instances"));
  await see(active.id, panel("Recent events"));
  await inspect("node");
  assert.match(await cluster.cli("node", "describe", active.node), /usage +CPU \d+ %, memory \S+ of/);

  await link(active.environment, panel("Details")).click();
  const slots = nodes.filter((n) => n.environment === active.environment).reduce((sum, n) => sum + n.slots, 0);
  await see(`of ${slots} slots used`, panel("Nodes and capacity"));
  for (const environment of ["west", "east"]) {
    await field("Lost environment").selectOption(environment);
    await until("the same plan in the API, CLI and UI", async () => {
      const { reason, outcome } = (await get(`/v1/environments/${environment}/loss`)).groups.find(
        (g) => g.group === "shop",
      );
      const [shown, printed] = [
        await panel(`What happens if ${environment} is lost?`).innerText(),
        await cluster.cli("environment", "plan-loss", environment),
      ];
      return shown.includes(reason) && printed.includes(reason) === (outcome !== "unaffected");
    });
  }
  await inspect("environments");

  const spare = (nodes.find((n) => !n.used_slots) ?? nodes.find((n) => n.id !== active.node)).id;
  await page.goto(url(`/ui/nodes/${spare}`));
  await act("Drain");
  await link(spare, page.getByRole("main")).click();
  await see("Succeeded", panel("Latest drain"));
  await act("End maintenance");
  await page.goto(url("/ui/nodes/none"));
  await see("no such node");

  // Only the list is replaced, to get 2,000 rows.
  const many = Array.from({ length: 2000 }, (_, i) => ({
    ...nodes[0],
    id: `n-${i}`,
    slots: 2000,
    used_slots: (i + 500) % 2000,
    risk: { percent: i === 70 ? 50 : 0 },
    connected: i !== 900,
  }));
  await page.route("**/v1/nodes", (route) => route.fulfill({ json: { nodes: many } }));
  await visit("Nodes");
  await see("of 2000");
  const firstTwo = async () => (await panel("Agents").locator("td:first-child a").allInnerTexts()).slice(0, 2).join();
  for (const [heading, want] of [
    ["Status", "n-900,n-70"],
    ["Slots used", "n-1500,n-1501"],
    ["Slots used", "n-1499,n-1498"],
    ["Node", "n-0,n-1"],
    ["Node", "n-1999,n-1998"],
  ]) {
    await button(`Sort by ${heading}`).press("Enter");
    assert.equal(await firstTwo(), want, heading);
  }
  await button("Next").click();
  await field("Filter rows: Node list").fill("RISK n-7");
  await see("1 of 2000 rows match");
  assert.equal(await firstTwo(), "n-70");
  await page.unroute("**/v1/nodes");
  await page.goto(url("/ui/groups/shop"));
}
