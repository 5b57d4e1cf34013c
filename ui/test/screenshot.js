// Takes the picture for the README and the manual: a protected group whose memory leak is forecast.
import { spawn } from "node:child_process";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { stringify } from "yaml";
import { desktop } from "./browser.js";
import { bin, run, startBrowser, startCluster, until } from "./cluster.js";
import { freeAddress } from "./ports.js";

const shop = join(bin, "shop");
const browser = await startBrowser();
const cluster = await startCluster();
let load;
try {
  const listen = await freeAddress();
  const file = join(cluster.dir, "shop.yaml");
  const spec = {
    schema: "forestall.group/v1",
    id: "shop",
    kind: "service",
    driver: "process",
    writer_policy: "multi",
    home: "east",
    process: {
      command: [shop, "serve", "--listen", "${address}", "--data", "${data}"],
      limits: { memory: "256MiB" },
    },
    probes: [{ name: "health", type: "http", http: { path: "/healthz" } }],
    listen: { address: listen, protocol: "http", nodes: ["west-2"] },
    standbys: [{ when: { always: true }, environment: "west", hosts: { names: ["west-1"] } }],
    policy: { autonomy: "auto" },
  };
  await writeFile(file, stringify(spec));
  await cluster.cli("group", "apply", "-f", file, "--wait");
  load = spawn(shop, ["load", "--target", listen, "--rate", "10"], { stdio: "ignore" });

  const page = await browser.newPage({ viewport: desktop, reducedMotion: "reduce" });
  await page.goto(cluster.link);
  await page.getByRole("link", { name: "shop", exact: true }).first().click();
  const group = async () => (await (await page.request.get(new URL("/v1/groups/shop", page.url()).href)).json()).group;
  await until("the protection", async () => (await group()).protection.state === "protected");
  await page.waitForTimeout(45_000); // a healthy period at the start of the charts

  const { address } = (await group()).resources.find((r) => r.id === "shop-1");
  await run(shop, ["inject", "--target", address, "--fault", "memory-leak", "--seconds", "300"]);
  for (const percent of [20, 45, 50, 60]) {
    await until(`a score of ${percent}`, async () => (await group()).scores?.some((s) => s.percent >= percent));
    console.error(`the Failure Score has reached ${percent} of 60`);
  }
  const metrics = page.locator('section[aria-label="Contributing metrics"]');
  await metrics.getByText("at this rate").first().waitFor();
  const { y, height } = await metrics.boundingBox();
  await page.screenshot({
    path: join(bin, "../docs/images/protected-group.png"),
    fullPage: true,
    clip: { x: 0, y: 0, width: desktop.width, height: y + height + 12 },
  });
} finally {
  load?.kill("SIGKILL");
  await browser.close();
  await cluster.stop();
}
