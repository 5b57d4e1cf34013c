import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { desktop, phone } from "./browser.js";

/** Checks that a failing group's page has one banner, whose cause and first step are on the first screen. */
export async function readDiagnosis({ page, panel, resize, onFirstScreen }, cause, step) {
  const banner = panel("Diagnosis");
  for (const size of [phone, desktop]) {
    await resize(size);
    await onFirstScreen(banner.getByText(cause));
    await onFirstScreen(banner.locator("ol > li").first().getByText(step));
  }
  assert.deepEqual(await banner.locator("dt").allInnerTexts(), ["Clients", "Cause", "Forestall", "What you can do"]);
  assert.equal(await page.locator("main > div > .notice").count(), 1);
}

/** Follows the banner to the incident's timeline, downloads it, and returns to the group. */
export async function readIncident({ page, button, link, panel, see, inspect }, id, cause) {
  await link("Incident timeline", panel("Diagnosis")).click();
  await see("Ongoing");
  await see(cause, panel("Summary"));
  await see(/^Fault$/, panel("Timeline"));
  await inspect("incident");
  const [file] = await Promise.all([page.waitForEvent("download"), button("Download Markdown").click()]);
  assert.match(file.suggestedFilename(), new RegExp(`^${id}-incident-[-\\dT]+Z\\.md$`));
  assert.match(await readFile(await file.path(), "utf8"), cause);
  await link("Open the group").click();
}
