import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";

/** Adds, tests and removes a receiver, in the browser and with the CLI. */
export async function manageReceivers({ button, dialog, panel, see, visit, inspect }, cluster) {
  const received = [];
  const hook = createServer(async (request, response) => {
    const message = await json(request);
    if (request.url === "/SECRET") received.push(message);
    else response.statusCode = 404;
    response.end();
  }).listen(0, "127.0.0.1");
  await once(hook, "listening");
  const origin = `http://127.0.0.1:${hook.address().port}`;
  const tests = () => received.filter(({ type }) => type === "test").length;
  try {
    await visit("Notifications");
    await button("Add receiver").click();
    const url = dialog().getByRole("textbox", { name: "URL" });
    await url.fill(`${origin}/wrong`);
    await button("Add receiver", dialog()).click();
    await see("status 404", dialog());
    await inspect("add-receiver");
    await url.fill(`${origin}/SECRET`);
    await button("Add receiver", dialog()).click();
    await dialog().waitFor({ state: "detached" });
    await see("Delivered", panel("Receivers"));
    assert.doesNotMatch(await panel("Receivers").innerText(), /SECRET/);
    await inspect("notifications");

    assert.match(await cluster.cli("notify", "add", `${origin}/SECRET`), /unchanged/);
    assert.equal((await cluster.json("notify", "add", `${origin}/SECRET`)).changed, false);
    assert.match(await cluster.cli("notify", "test"), /webhook .* ok/);
    await button("Test", panel("Receivers")).click();
    await button("Send test", dialog()).click();
    await see("accepted the message", dialog());
    await dialog().press("Escape");
    assert.equal(tests(), 3);

    await button("Remove", panel("Receivers")).click();
    await button("Remove", dialog()).click();
    await see("has no receiver", panel("Receivers"));
  } finally {
    hook.close();
  }
}
