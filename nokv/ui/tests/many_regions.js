// The pages whose work grows with the number of regions, on one node that has many.

import assert from "node:assert/strict";
import { test } from "node:test";

import { cells, eventually, given, launch, loaded, nokv, openTab } from "./browser.js";

const REGIONS = Number(given("REGIONS"));
const KEYS_PER_SPLIT = 250;
const bound = (/** @type {number} */ position) => `key/${String(position).padStart(6, "0")}`;

/** The region that holds a key. @param {string} key @returns {Promise<Region>} */
const regionOf = async (key) =>
  (await (await fetch(`${given("DASHBOARD")}/ui/api/regions?key=${key}`)).json()).regions[0];

test(`${REGIONS} regions are shown within a second`, async (context) => {
  for (let first = 1; first < REGIONS; first += KEYS_PER_SPLIT) {
    const keys = Array.from({ length: Math.min(KEYS_PER_SPLIT, REGIONS - first) }, (_, index) => bound(first + index));
    await eventually(async () => assert.equal((await regionOf(keys[0])).start, first > 1 ? bound(first - 1) : null));
    await nokv("region", "split", String((await regionOf(keys[0])).region_id), ...keys);
  }
  const browser = await launch();
  context.after(() => browser.close());
  const { page, complaints, visit } = await openTab(browser);
  await visit(`regions?offset=${REGIONS - 1}`);
  await page.getByText(`of ${REGIONS.toLocaleString("en")}`).waitFor();
  assert.deepEqual((await cells(page, "Regions"))[0].slice(1, 3), [bound(REGIONS - 1), "no end"]);
  let slowestMs = 0;
  for (const address of ["key-map", "regions"]) {
    const began = Date.now();
    await visit(address);
    await loaded(page, address);
    const ms = Date.now() - began;
    context.diagnostic(`${address}: ${ms} ms`);
    slowestMs = Math.max(slowestMs, ms);
  }
  assert.deepEqual(complaints, []);
  assert.ok(slowestMs < 1000, `a page took ${slowestMs} ms`);
});
