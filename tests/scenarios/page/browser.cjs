// Uses the page in Chromium: `node browser.cjs STORY`. browser.rs runs this script on a host of the lab. After a line
// `do ACTION`, browser.rs changes the cluster, and answers with a line.

const assert = require("node:assert/strict");
const { execSync } = require("node:child_process");
const { createInterface } = require("node:readline");
const axe = require("axe-core");
const { chromium } = require("playwright-core");

const ORIGIN = "http://127.0.0.1:7301";
const WIDE = { width: 1100, height: 760 };
const NARROW = { width: 390, height: 760 };
/** Time within which a change must show. */
const LIVE_MS = 5000;

const input = createInterface({ input: process.stdin });
const answers = input[Symbol.asyncIterator]();
/** Console errors, and requests to other sites. */
const complaints = [];

async function act(action) {
  console.log(`do ${action}`);
  const { value, done } = await answers.next();
  assert(!done, `no answer to ${action}`);
  return value;
}

function shows(page, selector, hasText) {
  return page.locator(selector, { hasText }).first().waitFor();
}

/** Checks that the page shows the effect of an action in time, and without a reload. */
async function showsLive(page, action, selector, pattern, timeout = LIVE_MS) {
  const matches = ([selector, pattern]) => pattern.test(document.querySelector(selector)?.textContent ?? "");
  assert(!(await page.evaluate(matches, [selector, pattern])), `${pattern} shows before ${action}`);
  const loaded = await page.evaluate(() => performance.timeOrigin);
  await act(action);
  const started = Date.now();
  await page.waitForFunction(matches, [selector, pattern], { timeout, polling: 50 });
  console.log(`${action}: shown after ${Date.now() - started} ms`);
  assert.equal(await page.evaluate(() => performance.timeOrigin), loaded, "the page was reloaded");
}

/** Saves pictures of the page, if PONTOON_PAGES names a folder. */
async function photograph(page, name) {
  const folder = process.env.PONTOON_PAGES;
  for (const size of folder ? [NARROW, WIDE] : []) {
    await page.setViewportSize(size);
    for (const colorScheme of ["dark", "light"]) {
      await page.emulateMedia({ colorScheme });
      await page.screenshot({ path: `${folder}/${name}-${size.width}-${colorScheme}.png`, fullPage: true });
    }
  }
}

/** Checks accessibility and width: narrow and dark, and then wide and light. */
async function audit(page, name) {
  await photograph(page, name);
  await page.evaluate(axe.source);
  for (const [colorScheme, size] of Object.entries({ dark: NARROW, light: WIDE })) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize(size);
    const violations = await page.evaluate(async () => (await axe.run({ resultTypes: ["violations"] })).violations);
    const findings = violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}: ${nodes[0].failureSummary}`);
    assert.deepEqual(findings, [], `${name}, ${colorScheme}`);
    assert((await page.evaluate(() => document.documentElement.scrollWidth)) <= size.width, `${name} is too wide`);
  }
}

async function searchByKeyboard(page) {
  await page.keyboard.press("/");
  await page.keyboard.type(await act("name the address of db"));
  await page.locator("#containers", { hasText: "shop-db-1", hasNotText: "shop-web" }).waitFor();
  await audit(page, "search");
  for (let tabs = 0; (await page.locator(":focus").textContent()) !== "shop-db-1"; tabs++) {
    assert(tabs < 10, "the keyboard does not reach the result");
    await page.keyboard.press("Tab");
  }
  await page.keyboard.press("Enter");
  await shows(page, "h1", "Container shop-db-1");
  await audit(page, "container");
}

async function updateKeepsThePlace(page) {
  const chip = '#map a[href$="shop-db-1"]';
  await page.goto(ORIGIN);
  await page.click("#fold-tasks summary");
  await page.focus(chip);
  await page.evaluate(() => scrollTo(0, 40));
  await showsLive(page, "stop db", chip, /stopped/);
  await shows(page, "#events", /shop-db-1.*stop/);
  assert.equal(await page.locator(`${chip}:focus, #fold-tasks[open]`).count(), 2);
  assert.equal(await page.evaluate(() => scrollY), 40);
}

async function markupStaysText(page) {
  const markup = await act("create a network with markup");
  await page.locator("#map").getByRole("link", { name: markup }).click();
  await shows(page, "h1", markup);
  await shows(page, "#facts", `note=${markup}`);
  assert.equal(await page.locator("main img").count(), 0);
}

const stories = {
  async compose(page) {
    await shows(page, "#map .service", "2 of 2 ready");
    for (const line of [/^outside.*8443 × 6 to web/, /^web.*8000 × 6 to api/, /^api.*5432 × 6 to db/]) {
      await shows(page, "#talk li", line);
    }
    assert.equal(await page.locator("#talk .wire").count(), 3);
    await shows(page, "#totals", "running: 5");
    await shows(page, "#map .wires", /round trip .* ms/);
    await shows(page, ".verdict", "ok: ");
    await audit(page, "2-hosts");
    if (process.env.PONTOON_RECORD) {
      const { y, height } = await page.locator("#map").boundingBox();
      const clip = { x: 0, y: 0, width: WIDE.width, height: y + height + 14 };
      await page.screenshot({ path: `${__dirname}/../../../docs/pictures/page.png`, fullPage: true, clip });
    }
    await showsLive(page, "refuse a connection", "#talk svg", /refused 5432/);
    await audit(page, "refusal");
    await searchByKeyboard(page);
    for (const [link, selector, text] of [
      ["shop_default", "#policy-drops", /refused.*shop-web-1.*shop-db-1.*5432\/tcp/],
      ["web", "#backends", "shop-web-1"],
      ["h2", "#paths", "h1 → h2"],
      ["Doctor", "#fold-passed", "passed checks"],
    ]) {
      await page.getByRole("link", { name: link, exact: true }).first().click();
      await shows(page, selector, text);
      await audit(page, link);
    }
    await page.goto(ORIGIN);
    await showsLive(page, "publish a wrong port", "#map", /81\/tcp refuses calls/, 40000);
    await shows(page, ".warnings li", /A published port refuses calls.*target port 9.*Cure: correct/);
    await audit(page, "wrong-port");
    await updateKeepsThePlace(page);
    await markupStaysText(page);
  },

  async outages(page) {
    await shows(page, ".verdict", "ok: all 3 nodes are ready");
    await showsLive(page, "cut h3", '#map a[href="/host?name=h3"]', /down/);
    await shows(page, "#map .container", /c3 node down/);
    await showsLive(page, "cut h2", "title", /^failure: the cluster has no leader/);
    await shows(page, "#verdict", "own copy of the cluster");
    await shows(page, ".warnings li", /A node is down.*node h3 is down.*Cure: start the host/);
    await audit(page, "no-majority");
    await showsLive(page, "heal all but one path", "#bad-paths", /broken (h2 → h3|h3 → h2)/, 30000);
    await audit(page, "broken-path");
    assert.deepEqual(complaints, []);
    await showsLive(page, "kill the daemon", "#silence", /pontoond does not answer/);
    assert.match(await page.title(), /^no answer/);
    await audit(page, "no-daemon");
    await showsLive(page, "start the daemon", "#silence", /^$/);
    // The browser logs each refused connection.
    complaints.length = 0;
  },
};

async function main() {
  const executablePath = execSync("command -v chromium", { encoding: "utf8" }).trim();
  const browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
  const page = await browser.newPage({ viewport: WIDE, locale: "en-GB" });
  page.on("console", (message) => message.type() === "error" && complaints.push(message.text()));
  page.on("pageerror", (error) => complaints.push(error.message));
  page.on("request", (request) => request.url().startsWith(`${ORIGIN}/`) || complaints.push(request.url()));
  try {
    await page.goto(ORIGIN);
    await stories[process.argv[2]](page);
    assert.deepEqual(complaints, []);
  } catch (error) {
    console.error(await page.innerText("body"), complaints);
    throw error;
  } finally {
    input.close();
    await browser.close();
  }
}

main();
