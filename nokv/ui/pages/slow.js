// Slow requests: the newest of all stores, each with the stage in which it spent most of its time.

import { get } from "../api.js";
import { changed, fill, h } from "../dom.js";
import { bytes, count, dateTime, latency, sentence } from "../format.js";
import { badge, bar, card, choices, empty, incomplete, key, muted, regionLink, storeLink, table } from "../widgets.js";

const STAGES = ["latch", "quorum", "disk", "apply", "other"];

/** @param {Record<string, string>} parameters @returns {Page} */
export function slow({ store, order }) {
  const listed = h("div", { class: "page" });
  const toolbar = h("div", { class: "toolbar" },
    choices("Order", "order", [["", "Newest first"], ["duration", "Slowest first"]]),
    Boolean(store) && h("a", { class: "button", href: changed({ store: null }) }, `On store ${store} ✕`));
  return {
    content: [toolbar, listed],
    async load() {
      const { requests, thresholds_ms, unavailable } = await get("slow", { store });
      if (order) requests.sort((a, b) => b.total_us - a.total_us);
      const thresholds = [...new Set(thresholds_ms)].map((ms) => (ms ? latency(ms) : "off")).join(", ");
      const legend = h("div", { class: "stages muted" },
        STAGES.map((name, index) => h("span", {}, bar([[1, `series-${index}`]]), name)));
      fill(listed, incomplete(unavailable), card(`Threshold: ${thresholds || "unknown"}`, legend,
        requests.length ? requestTable(requests) : empty("No slow requests",
          "A store records the requests that take longer than its ", h("code", {}, "--slow-request-ms"), ".")));
    },
  };
}

/** @param {SlowRequest} request */
function stages({ total_us, latch_us, quorum_us, disk_us, apply_us }) {
  const parts = [latch_us, quorum_us, disk_us, apply_us];
  parts.push(Math.max(0, parts.reduce((rest, us) => rest - us, total_us)));
  const longest = Math.max(...parts);
  const share = (/** @type {number} */ us) => us / Math.max(1, total_us);
  const title = parts.map((us, index) => `${STAGES[index]}: ${latency(us / 1000)}`).join("\n");
  return h("span", { title }, bar(parts.map((us, index) => [share(us), `series-${index}`])),
    `${Math.round(100 * share(longest))}% ${STAGES[parts.indexOf(longest)]}`);
}

/** @param {SlowRequest[]} requests */
const requestTable = (requests) => table("Slow requests", requests, [
  ["Time", (it) => muted(dateTime(it.time_ms))],
  ["Duration", (it) => h("strong", {}, latency(it.total_us / 1000)), "number"],
  ["Longest stage", stages],
  ["Call", (it) => [it.call, " ", it.outcome !== "ok" && badge("warning", sentence(it.outcome.replace("_", " ")))]],
  ["First key", (it) => [key(it.key), it.keys > 1 && muted(` +${count(it.keys - 1)}`)]],
  ["Size", (it) => bytes(it.bytes), "number"],
  ["Store", (it) => storeLink(it.store_id)],
  ["Region", (it) => regionLink(it.region_id)],
  ["User", (it) => it.user || muted("–")],
]);
