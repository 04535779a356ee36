// The dashboard of three nodes without access control. The tests build on each other, and the last kills a node.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { after, afterEach, test } from "node:test";

import { PAGES, cells, eventually, given, launch, loaded, nokv, openTab } from "./browser.js";

const MARKUP = "<script>alert(1)</script><img/src=x>";
/** The keys of `nokv bench` begin with `a` if their number is even, and with `z` if it is odd. */
const benchKey = (/** @type {number} */ number) => `${number % 2 ? "z" : "a"}${String(number).padStart(15, "0")}`;
/** Its first hundred keys are hot. The even ones share a region, and the odd ones are spread over four. */
const BOUNDS = [
  ...Array.from({ length: 8 }, (_, index) => `#idle/${index}`),
  MARKUP,
  ...[0, 100, ...Array.from({ length: 16 }, (_, index) => 500 * (index + 1)), 1, 25, 51, 75].map(benchKey),
];
const HOT_ROW = 10;

await nokv("region", "split", "1", ...BOUNDS);
const load = spawn(given("NOKV_BIN"), [
  "bench", "run", "--target", `nokv:${given("ADDRESS")}`, "--workload", "txn-put", "--distribution", "hot-spot",
  "--keys", "10000", "--clients", "2", "--rate", "60", "--no-load", "--seconds", "3600",
], { stdio: "ignore" });
process.on("exit", () => load.kill());
const browser = await launch();
const { page, complaints, visit } = await openTab(browser);
afterEach(() => assert.deepEqual(complaints.splice(0), []));
after(() => {
  load.kill();
  return browser.close();
});

const tile = (/** @type {string} */ label) => page.locator(`[data-tile="${label}"] .value`).innerText();
const status = async () => JSON.parse(await nokv("cluster", "status", "--json"));

test("the figures equal those of nokv cluster status", async () => {
  const response = await page.goto(given("DASHBOARD"));
  assert.match(response?.headers()["content-security-policy"] ?? "", /^default-src 'self';/);
  await eventually(async () => {
    const { stores, regions, placement } = await status();
    const expected = stores.map((/** @type {Store} */ it) =>
      [`Store ${it.store_id}`, "Up", it.address, it.store_id === placement.leader_store_id, it.peers, it.leaders]);
    const shown = (await cells(page, "Stores")).map(([store, state, address, , role, replicas, leaders]) =>
      [store, state, address, role === "Leader", Number(replicas), Number(leaders)]);
    assert.deepEqual(shown, expected);
    assert.deepEqual([await tile("Stores up"), await tile("Regions"), regions], ["3 of 3", "32", 32]);
    assert.equal(await page.locator("#health").innerText(), "Healthy");
    assert.ok(Number(await tile("Writes per second")) > 0);
  });
  const id = /^cluster (\d+)/.exec(await nokv("cluster", "status"))?.[1];
  await page.getByText(`Cluster ${id}`).waitFor();
});

test("a hot range is drawn in its place, and the keyboard reaches it", async () => {
  await visit("key-map");
  await loaded(page, "key-map");
  await eventually(async () => {
    const lightness = await page.locator("#heat-map").evaluate((/** @type {HTMLCanvasElement} */ canvas) => {
      const column = canvas.getContext("2d")?.getImageData(canvas.width - 1, 0, 1, canvas.height).data ?? [];
      return [...column].filter((_, index) => index % 4 === 1);
    });
    assert.equal(lightness.length, BOUNDS.length + 1);
    assert.equal(lightness.indexOf(Math.min(...lightness)), HOT_ROW);
    assert.deepEqual((await cells(page, "Busiest ranges"))[0].slice(0, 2), [benchKey(0), benchKey(100)]);
  });
  await page.locator("#heat-map").focus();
  await page.keyboard.press("Shift+ArrowDown");
  assert.match(await page.locator("#readout").innerText(), new RegExp(`${benchKey(0)}\\s+to\\s+${benchKey(100)}`));
  await page.keyboard.press("Enter");
  await page.locator("#heat-map[height='9']:focus").waitFor();
});

test("a key that looks like markup stays text", async () => {
  await nokv("put", MARKUP, "1");
  await visit("regions");
  await page.getByRole("searchbox").fill(MARKUP);
  await page.keyboard.press("Enter");
  await page.getByText("1–1 of 1").waitFor();
  assert.deepEqual((await cells(page, "Regions"))[0].slice(1, 3), [MARKUP, benchKey(0)]);
  await visit("key-map?first=9&end=10");
  assert.equal(await page.locator(".keys code").textContent(), MARKUP);
  assert.equal(await page.locator("main script, main img").count(), 0);
});

test("a key is shown above the name of its space, which stays text", async () => {
  await nokv("space", "create", "<img src=x>");
  await eventually(async () => {
    await nokv("put", "--space", "<img src=x>", "alice", "1".repeat(100_000));
    await visit("overview");
    await visit("slow");
    assert.ok((await cells(page, "Slow requests")).some((row) => /^alice\s*space "<img src=x>"/.test(row[4])));
  });
  await page.screenshot({ path: `${given("SCREENSHOTS")}/named-key.png` });
});

test("an invalid key is reported", async () => {
  await visit("regions?key=hex:1");
  await page.getByRole("alert").getByText("odd number of hexadecimal digits").waitFor();
  await visit("regions");
  assert.ok(complaints.splice(0).every((text) => text.includes("status of 400")));
});

test("slow requests, hot keys, events, settings and backups are shown", async () => {
  await nokv("cluster", "set", "gc-life", "25m");
  await nokv("backup", "create");
  await visit("settings");
  assert.ok((await cells(page, "Cluster settings")).some(([name, value]) => name === "gc-life" && /^25m/.test(value)));
  assert.equal((await cells(page, "Backups"))[0][2], "Full");
  await visit("events?kind=setting");
  assert.match((await cells(page, "Events"))[0][2], /25m/);
  await visit("slow");
  assert.ok((await cells(page, "Slow requests")).some((row) => /^[az]\d{15}/.test(row[4])));
  await eventually(async () => {
    const { regions } = await (await fetch(`${given("DASHBOARD")}/ui/api/regions?key=${benchKey(0)}`)).json();
    const leader = /** @type {Region} */ (regions[0]).replicas.find((replica) => replica.role === "leader");
    await visit(`stores?store=${leader?.store_id}`);
    await page.locator("[aria-label='Most written keys'] .key").first().waitFor({ timeout: 6000 });
  });
});

test("jobs are listed with their remedies, and their texts stay text", async () => {
  await visit("jobs");
  assert.deepEqual((await cells(page, "Jobs"))[0].slice(1, 3), ["backup", "Done"]);
  await page.route(/api\/(jobs|cluster)/, async (route) => {
    const json = await (await route.fetch()).json();
    json.view?.problems.push({ check: "jobs", cause: MARKUP, remedy: MARKUP, is_failure: true });
    Object.assign(json.jobs?.[0] ?? {}, { subject: MARKUP, owner: MARKUP, progress: MARKUP, error: MARKUP });
    await route.fulfill({ json });
  });
  await page.getByText(`Remedy: ${MARKUP}`).waitFor();
  await page.getByText(`Error: ${MARKUP}`).waitFor();
  assert.equal(await page.locator("main script, main img").count(), 0);
  await page.unrouteAll({ behavior: "wait" });
});

test("every page works in light and dark mode, and fits 390 pixels", async () => {
  /** @type {["light" | "dark", number][]} */
  const looks = [["light", 390], ["dark", 1440], ["light", 1440]];
  for (const [colorScheme, width] of looks) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 900 });
    for (const address of PAGES) {
      await visit(address);
      await loaded(page, address);
      assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), width, address);
      const name = `${address.replace(/\W/g, "-")}-${colorScheme}-${width}`;
      await page.screenshot({ path: `${given("SCREENSHOTS")}/${name}.png`, fullPage: address !== "slow" });
    }
  }
});

test("a killed store appears within ten seconds, and its regions say why they are unhealthy", async (context) => {
  await visit("overview");
  await eventually(async () => assert.equal(await tile("Stores up"), "3 of 3"));
  const began = Date.now();
  process.kill(Number(given("STORE_3_PID")), "SIGKILL");
  await page.locator("tr", { hasText: "Store 3" }).getByText(/Disconnected|No heartbeat/).waitFor({ timeout: 10_000 });
  context.diagnostic(`the killed store was shown after ${Date.now() - began} ms`);
  await page.getByText(/^Store 3 is unavailable|^Store 3 did not respond/).waitFor();
  await eventually(async () => assert.equal(await tile("Stores up"), "2 of 3"));
  await page.screenshot({ path: `${given("SCREENSHOTS")}/killed-store.png` });
  await page.getByRole("link", { name: "Show unhealthy regions" }).click();
  await page.getByText("1–32 of 32").waitFor();
  // If the store led placement, the new leader gives it three heartbeats before it counts as disconnected.
  await eventually(async () => {
    for (const row of await cells(page, "Regions")) assert.match(row[7], /Store 3 is disconnected/);
  });
  await page.setViewportSize({ width: 1366, height: 768 });
  assert.equal(await page.locator(".scroll").evaluate((it) => it.scrollWidth - it.clientWidth), 0);
});
