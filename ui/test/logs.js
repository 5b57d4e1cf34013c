import assert from "node:assert/strict";
import { chmod, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { stringify } from "yaml";
import { readDiagnosis, readIncident } from "./diagnosis.js";
import { findFailingGroup } from "./overview.js";

// The service crashes with a stack trace as soon as the file named by its last argument exists.
const program = String.raw`
const [address, trigger] = process.argv.slice(1);
console.log("<b>started</b> \x1b[2J");
process.stdout.write(Buffer.from("caf\xe9\n", "latin1"));
const check = () => {
  if (require("fs").existsSync(trigger)) throw new Error('no such table: "orders"');
};
check();
setInterval(check, 100);
const [host, port] = address.split(":");
require("http").createServer((_, response) => response.end()).listen(port, host);
`;

/** Starts a service, crashes it, reads its probes and its log in the UI and the CLI, and restarts it. */
export async function readCrashedServiceLog(ui) {
  const { dir, cli, page, url, field, link, panel, see, inspect, confirm } = ui;
  const [file, trigger] = ["billing.yaml", "billing.crash"].map((name) => join(dir, name));
  const spec = {
    schema: "forestall.group/v1",
    id: "billing",
    kind: "service",
    driver: "process",
    writer_policy: "multi",
    home: "west",
    standbys: [{ environment: "east" }],
    process: { command: [process.execPath, "-e", program, "${address}", trigger] },
    policy: { autonomy_for: { restart: "recommend" }, drain_timeout: "1s", ramp: { steps: [100] } },
    probes: [{ name: "home", type: "http", http: { path: "/" } }],
  };
  await chmod(dir, 0o711); // the service does not run as root
  await writeFile(file, stringify(spec));
  await cli(`group apply -f ${file} --wait`);
  await page.goto(url("/ui/groups/billing"));
  await see("Passing", panel("Probes"));
  await see(String.raw`<b>started</b> \x1b[2J`, panel("Logs"));

  await writeFile(trigger, "");
  await see('Error: no such table: "orders"', panel("Logs"));
  await see("Failing", panel("Probes"));
  await page.locator(".notice samp", { hasText: 'no such table: "orders"' }).first().waitFor();
  await see("Failed, not serving", panel("Traffic shares"));
  const cause = /billing-1 exited with status 1/;
  await findFailingGroup(ui, "billing", cause);
  await readDiagnosis(ui, cause, "Review the restart");
  await readIncident(ui, "billing", cause);
  const selected = page.waitForResponse(/\/logs\?resource=billing-1&tail=1000/);
  await field("Log of").selectOption("billing-1");
  await field("Log length").selectOption("1000");
  await selected;
  await see("no such table", panel("Logs"));
  await inspect("group-crashed");
  const log = await cli("logs billing");
  for (const line of [
    String.raw`stdout | <b>started</b> \x1b[2J`,
    String.raw`stdout | caf\xe9`,
    "stderr | Error: no such",
  ])
    assert.ok(log.includes(`billing-1 ${line}`), log);
  assert.match(await cli("group probes billing"), /billing-1 +home +\S+ +failing .*refused/);
  assert.match(await cli("group describe billing"), /not serving: failed/);

  await rm(trigger);
  await link("Review the restart", panel("Diagnosis")).click();
  await confirm("Restart");
}
