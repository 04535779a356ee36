// What the browser tests share: Chromium, the cluster that scripts/scenarios/dashboard.sh has started, and the checks
// that hold on every page.

import assert from "node:assert/strict";
import { execFile, execFileSync } from "node:child_process";
import { promisify } from "node:util";

import { chromium } from "playwright-core";

export const PAGES = [
  "overview", "stores", "stores?store=1", "regions", "key-map", "slow", "jobs", "events", "settings",
];

/** @param {string} name A variable that the script sets. */
export const given = (name) =>
  process.env[name] ?? assert.fail(`${name} is not set: run scripts/scenarios/dashboard.sh`);

/** Runs a command against the cluster, and returns what it prints. @param {string[]} words */
export async function nokv(...words) {
  const flags = ["--addr", given("ADDRESS"), "--timeout", "60"];
  return (await promisify(execFile)(given("NOKV_BIN"), [...words, ...flags])).stdout.trim();
}

export const launch = () => chromium.launch({
  executablePath: execFileSync("sh", ["-c", "command -v chromium"]).toString().trim(),
});

/**
 * A new tab. `complaints` collects console errors, exceptions and requests to other origins.
 * @param {import("playwright-core").Browser} browser
 * @param {import("playwright-core").BrowserContextOptions} [options]
 */
export async function openTab(browser, options = {}) {
  const origin = given("DASHBOARD");
  const page = await browser.newPage({ viewport: { width: 1440, height: 900 }, ...options });
  page.setDefaultTimeout(60_000);
  /** @type {string[]} */
  const complaints = [];
  page.on("console", (message) => message.type() === "error" && complaints.push(message.text()));
  page.on("pageerror", (error) => complaints.push(String(error)));
  page.on("request", (request) => new URL(request.url()).origin !== origin && complaints.push(request.url()));
  return { page, complaints, visit: (/** @type {string} */ address) => page.goto(`${origin}/ui/#/${address}`) };
}

/** Waits until a page shows data of its own. @param {import("playwright-core").Page} page @param {string} address */
export async function loaded(page, address) {
  await page.locator(`nav [aria-current][href="#/${address.split("?")[0]}"]`).waitFor();
  const content = { "key-map": ".keys code", settings: "[aria-label='Cluster settings']" }[address];
  const hasCharts = /^(overview|stores)/.test(address);
  await page.locator(content ?? (hasCharts ? ".legend strong" : "tbody tr, .empty")).first().waitFor();
}

/** The texts of a table's cells. @param {import("playwright-core").Page} page @param {string} label */
export async function cells(page, label) {
  const rows = page.getByRole("region", { name: label, exact: true }).locator("tbody tr");
  await rows.first().waitFor();
  return rows.evaluateAll((rows) => rows.map((row) => [...row.children].map((cell) => cell.textContent ?? "")));
}

/** Repeats a check until it passes, for at most a minute. @param {() => Promise<void>} check */
export async function eventually(check) {
  for (const deadline = Date.now() + 60_000; ; await new Promise((resolve) => setTimeout(resolve, 300))) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}
