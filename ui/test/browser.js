import assert from "node:assert/strict";
import { join } from "node:path";
import axe from "axe-core";
import { bin, startBrowser } from "./cluster.js";

export const desktop = { width: 1360, height: 900 };
export const phone = { width: 390, height: 800 };

const sections = {
  Changes: ["Operations", "Rollouts", "Events", "Notifications"],
  Predictions: ["Forecast", "Models"],
  Infrastructure: ["Nodes", "Environments", "Datacenters", "Cost"],
};

/** Runs in the page. Lists what scrolls sideways: the page, a dialog or, if tables is set, a table. */
function overflowing(tables) {
  // Inside a closed <details>, Chromium updates the layout for clientWidth but not for scrollWidth, so the order matters.
  return [...document.querySelectorAll(`html, [role=dialog]${tables ? ", .scroll" : ""}`)]
    .filter((e) => e.clientWidth + 1 < e.scrollWidth)
    .map((e) => e.ariaLabel ?? e.role ?? "the page");
}

/** Starts a browser for a test whose steps build on each other. The helpers act on the page that was opened last. */
export async function startJourney(t) {
  const browser = await startBrowser();
  t.after(() => browser.close());
  const problems = new Set();
  let page;
  let failed = false;

  async function open(url) {
    await page?.context().close();
    const context = await browser.newContext({
      viewport: desktop,
      hasTouch: true,
      reducedMotion: "reduce",
      ignoreHTTPSErrors: true,
    });
    context.setDefaultTimeout(90_000);
    page = await context.newPage();
    page.on("pageerror", (error) => problems.add(error.stack));
    page.on("console", (message) => /Content Security Policy/.test(message.text()) && problems.add(message.text()));
    page.on("request", (request) => new URL(request.url()).hostname !== "127.0.0.1" && problems.add(request.url()));
    await page.goto(url);
    return page;
  }

  const url = (path) => new URL(path, page.url()).href;
  const button = (name, within = page) => within.getByRole("button", { name, exact: true });
  const link = (name, within = page) => within.getByRole("link", { name, exact: true }).first();
  const field = (name) => page.getByLabel(name, { exact: true });
  const panel = (name) => page.locator(`section[aria-label=${JSON.stringify(name)}]`);
  const dialog = () => page.locator("[role=dialog]");
  const see = (text, within = page) => within.getByText(text).first().waitFor();
  const menuItem = (name) => page.getByRole("menuitem", { name, exact: true });
  const get = async (path) => (await page.request.get(url(path))).json();
  const save = async (name) =>
    page.screenshot({
      path: join(bin, "screenshots", `${name}.png`),
      fullPage: (await dialog().count()) === 0,
      caret: "initial",
    });

  async function visit(name) {
    const section = Object.keys(sections).find((key) => sections[key].includes(name));
    if (section) await link(section, page.locator("nav")).click();
    await link(name, page.locator("nav")).click();
  }

  /** Opens an action from the menu of a group's page. */
  async function choose(name) {
    await button("More").click();
    await menuItem(name).click();
  }

  /** Checks that an element is visible without scrolling. */
  async function onFirstScreen(locator) {
    const bottom = await locator.first().evaluate((e) => e.getBoundingClientRect().bottom + window.scrollY);
    assert.ok(bottom > 0 && bottom <= page.viewportSize().height, `${locator} ends at ${bottom} px`);
  }

  async function resize(size) {
    await page.setViewportSize(size);
    await page.waitForFunction(() =>
      [...document.querySelectorAll(".uplot")].every(
        (chart) => Math.abs(chart.clientWidth - chart.parentElement.clientWidth) < 2,
      ),
    );
  }

  /** Saves a screenshot at both widths, and checks that nothing scrolls sideways. */
  async function capture(name) {
    await page.locator("[aria-label=Loading]").first().waitFor({ state: "detached" });
    for (const size of [phone, desktop]) {
      await resize(size);
      await save(size === phone ? `${name}-phone` : name);
      for (const what of await page.evaluate(overflowing, size === phone))
        problems.add(`${name}: ${what} scrolls sideways at ${size.width} px`);
    }
  }

  /** Like capture, and checks the accessibility of the open dialog, or else of the page. */
  async function inspect(name) {
    await capture(name);
    await audit(name);
  }

  async function audit(name) {
    if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
    const violations = await page.evaluate(() =>
      window.axe
        .run(document.querySelector("[role=dialog]") ?? document, { resultTypes: ["violations"], preload: false })
        .then(({ violations }) => violations),
    );
    for (const v of violations.filter((v) => v.impact === "serious" || v.impact === "critical"))
      problems.add(`${name}: ${v.id}: ${v.nodes[0].html}: ${v.nodes[0].failureSummary}`);
  }

  async function confirm(name, reason = "test") {
    await dialog().getByLabel("Reason").fill(reason);
    await button(name, dialog()).click();
    await dialog().waitFor({ state: "detached" });
  }

  async function act(name, reason) {
    await button(name).first().click();
    await confirm(name, reason);
  }

  const step = (name, body) =>
    t.test(name, { skip: failed && "an earlier step failed" }, () =>
      body().catch(async (error) => {
        failed = true;
        await save("failure");
        throw error;
      }),
    );

  const finish = () =>
    t.test(
      "there was no overflow, accessibility violation, script error, CSP violation or request to another host",
      () => assert.deepEqual([...problems], []),
    );

  return {
    open,
    url,
    button,
    link,
    field,
    panel,
    dialog,
    see,
    visit,
    menuItem,
    choose,
    onFirstScreen,
    get,
    resize,
    capture,
    inspect,
    audit,
    confirm,
    act,
    step,
    finish,
  };
}
