import assert from "node:assert/strict";
import { mkdtemp, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { stringify } from "yaml";
import { startJourney } from "./browser.js";
import { keepOnFailure, until } from "./cluster.js";
import { forward, startHost, succeeds } from "./host.js";
import { readCrashedServiceLog } from "./logs.js";
import { freeAddress } from "./ports.js";

// In CI, the test fails without root instead.
const skip = !process.env.CI && process.getuid() !== 0 && "needs root to start systemd in namespaces";

test("from an empty cluster through discovery, a crash and a drain", { skip }, async (t) => {
  const dir = keepOnFailure(await mkdtemp(join(tmpdir(), "forestall-discover-")));
  const [shell, web] = [await startHost(t, dir), await freeAddress()];
  const write = (name, value) => writeFile(join(dir, `${name}.yaml`), stringify(value));
  const start = async (program, name, config) => {
    await write(name, { ...config, data_dir: `/var/lib/${name}` });
    await shell(
      `systemd-run --unit ${name} -p Delegate=yes -p StandardError=file:${dir}/${name}.log forestall-${program} -config ${dir}/${name}.yaml`,
    );
  };
  const listen = "127.0.0.1:7400";
  const identity =
    "FORESTALL_CACERT=trust/operator/ca.crt FORESTALL_CERT=trust/operator/node.crt FORESTALL_KEY=trust/operator/node.key";
  const cli = (args) => shell(`umask 077; FORESTALL_ADDR=${listen} ${identity} forestall ${args}`);

  await shell(
    "mkdir /var/{log,lib}/nginx; systemctl start nginx; forestall-server init -cluster ui -servers s1 -out trust",
  );
  const nginx = await shell("systemctl show -p MainPID nginx");
  await shell("printf on >power");
  await start("server", "s1", {
    profile: "fast",
    id: "s1",
    tls_dir: join(dir, "trust/s1"),
    listen,
    gossip: "127.0.0.1:7500",
    bootstrap_expect: 1,
    web: { listen: web },
    fencing: [{ node: "web-1", agent: "fence_dummy", options: { status_file: join(dir, "power") } }],
  });
  const ui = await startJourney(t);
  const { button, link, field, panel, dialog, see, visit, get, capture, inspect, act, step } = ui;

  async function addNode(node, environment, port) {
    await write(environment, { schema: "forestall.environment/v1", id: environment, failure_domain: [environment] });
    await until("the server", () => succeeds(cli(`environment apply -f ${environment}.yaml`)));
    await cli(`token create --role agent --environment ${environment} >${node}.token`);
    await start("agent", node, {
      schema: "forestall.agent/v1",
      node,
      address: "127.0.0.1",
      servers: [listen],
      gossip: `127.0.0.1:${port}`,
      join_token_file: join(dir, `${node}.token`),
    });
    await until(node, async () =>
      JSON.parse(await cli("node list -o json")).nodes.some((n) => n.id === node && n.connected),
    );
  }

  await addNode("web-1", "east", 7501);
  await forward(t, shell, dir, web);
  const page = await ui.open((await cli("ui")).match(/http\S+#code=\S+/)[0]);
  const resources = async () => (await get("/v1/groups/billing")).group.resources;

  await step("nginx is discovered and observed", async () => {
    await see("Start with what already runs");
    await inspect("overview-empty");
    await button("Discover workloads").click();
    await see("nginx.service");
    assert.equal(await page.locator("tbody tr").count(), 1, "Forestall's own units must not be listed");
    await inspect("discover");
    await button("Observe").click();
    await see("autonomy: observe");
    await button("Observe", dialog()).click();
    await see("Group created");
    await button("Search again").click();
    await see("group nginx already manages it");
    await until(
      "nginx to be observed",
      async () => (await get("/v1/groups/nginx")).group.resources?.[0].state === "Active",
    );
  });

  await step("a crashed service shows its log, its probes and the traceback, and no traffic", async () => {
    await addNode("web-2", "west", 7502);
    await readCrashedServiceLog({ ...ui, page, dir, cli });
  });

  await step("a node is drained, with a replacement and a progress page", async () => {
    await until("the service to recover", async () => {
      const { state, operation } = (await get("/v1/groups/billing")).group;
      return ["Active", "Degraded"].includes(state) && !operation;
    });
    await visit("Nodes");
    await button("Drain", panel("Agents").getByRole("row", { name: "web-2" })).click();
    await see("switch over", dialog());
    await ui.confirm("Drain");
    await see("of 1 groups moved");
    await inspect("drain");
    await see("1 of 1 groups moved");
    assert.equal((await resources()).find((r) => r.role === "serving").node, "web-1");
    await act("End maintenance");
  });

  await step("an evacuated datacenter lists the groups that stay", async () => {
    await cli("federation token other");
    await visit("Datacenters");
    await act("Evacuate");
    for (const name of ["nginx", "billing"]) await see("Stays", panel("Evacuation of ui").getByRole("row", { name }));
    await capture("datacenters-evacuated");
  });

  await step("deleting a group stops its resources only on request", async () => {
    const { address } = (await resources()).find((r) => r.role === "serving");
    const listens = () => succeeds(shell(`: </dev/tcp/${address.replace(":", "/")}`));
    assert.ok(await listens());
    for (const id of ["nginx", "billing"]) {
      await visit("Overview");
      await link(id, panel("Groups by risk")).click();
      await ui.choose("Delete");
      if (id === "billing") await field("Resources").selectOption("Stop and remove them");
      await see("web-1", dialog());
      assert.ok(await button("Delete", dialog()).isDisabled());
      await field(`Type ${id} to confirm`).fill(id);
      await dialog().getByLabel("Reason").fill("no longer needed");
      if (id === "billing") await inspect("action-delete");
      await button("Delete", dialog()).click();
      await see("This group was deleted");
    }
    assert.ok(!(await listens()));
    assert.equal(await shell("systemctl show -p MainPID nginx"), nginx);
  });

  await step("a host that is off is powered on", async () => {
    await shell("systemctl stop web-1; printf off >power");
    await page.goto(ui.url("/ui/nodes/web-1"));
    await button("Power on").click();
    await inspect("action-power-on");
    await ui.confirm("Power on");
    await until("the power", async () => (await shell("cat power")) === "on");
  });

  await ui.finish();
});
