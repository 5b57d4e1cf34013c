// Measures the first load of the overview on a cluster with 2,000 groups.
import { startBrowser, startCluster } from "./cluster.js";

const groups = 2000;
const browser = await startBrowser();
const cluster = await startCluster();
try {
  const headers = {
    Authorization: `Bearer ${await cluster.cli("token", "create-api", "bench", "--role", "operator")}`,
  };
  let created = 0;
  const create = async () => {
    while (created < groups) {
      const id = `group-${++created}`;
      if (created % 500 === 0) console.error(`creating group ${created} of ${groups}`);
      const spec = {
        id,
        kind: "service",
        driver: "process",
        home: "east",
        process: { command: ["/bin/true"] },
        policy: { autonomy: "observe" },
      };
      const response = await fetch(new URL(`/v1/groups/${id}`, cluster.link), {
        method: "PUT",
        headers,
        body: JSON.stringify({ spec }),
      });
      const body = await response.text();
      if (!response.ok) throw new Error(body);
    }
  };
  await Promise.all(Array.from({ length: 16 }, create));
  const times = [];
  let script = 0;
  for (let run = 0; run < 9; run++) {
    const page = await browser.newPage(); // with an empty cache
    await page.goto(await cluster.cli("ui"), { waitUntil: "commit" });
    const shown = await page.waitForFunction(
      () => document.querySelector("[aria-label=Groups] a") && performance.now(),
    );
    times.push(Math.round(await shown.jsonValue()));
    script = await page.evaluate(() =>
      performance
        .getEntriesByType("resource")
        .filter((r) => r.name.endsWith(".js"))
        .reduce((sum, r) => sum + r.encodedBodySize, 0),
    );
    await page.close();
  }
  times.sort((a, b) => a - b);
  console.log(`first-load JavaScript: ${Math.round(script / 1000)} kB gzipped`);
  console.log(`overview with ${groups} groups, including sign-in: median ${times[4]} ms (${times[0]} to ${times[8]})`);
} finally {
  await browser.close();
  await cluster.stop();
}
