import assert from "node:assert/strict";

/** Fills in the form of a MySQL group, and has the server validate it. Nothing is created. */
export async function reviewMySQLGroup({ page, visit, button, link, field, dialog, see, inspect }) {
  await visit("Overview");
  await button("New group").click();
  await field("Name").fill("orders");
  await field("Driver").selectOption("mysql");
  await field("Home environment").selectOption("east");
  await field("Synchronous standbys").fill("1");
  await field("While standbys are missing").fill("degrade_after 5s");
  await button("Add rule").click();
  await field("Replay delay").waitFor();
  await field("Commits never wait for these standbys").waitFor();
  assert.equal(await field("Path prefixes").count(), 0);
  assert.equal(await field("Password file").inputValue(), "secret:forestall");
  await field("Password file").fill("");
  await button("Review changes").click();
  await field("Password file").and(page.locator("[aria-invalid=true]")).waitFor();
  await inspect("editor-mysql");
  await field("Password file").fill("secret:forestall");
  await button("Review changes").click();
  await see(/\+\s*kind: database/, dialog());
  await see(/\+\s+sync_policy: "?degrade_after 5s/, dialog());
  await button("Back").click();
  await link("Discard").click();
}
