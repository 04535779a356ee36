// The samples of the last hour, and the charts of them. After the first request only new samples are fetched, so the
// history of a store stays on the page when the store fails.

import { get } from "./api.js";
import { Chart, STEP_MS } from "./chart.js";
import { fill, h, here } from "./dom.js";
import { bytes, latency, rate } from "./format.js";
import { choices, incomplete } from "./widgets.js";

const HOUR_MS = 3_600_000;

export const samples = {
  /** The newest time that all stores have had time to report. */
  untilMs: 0,
  /** @type {Point[]} */
  cluster: [],
  /** @type {Map<number, Point[]>} */
  stores: new Map(),
};

/** The point of the last interval, if there is one. @param {Point[]} [points] */
export const newest = (points) => points?.find((point) => point.time_ms === samples.untilMs);

/** @returns {Promise<string[]>} Why stores are missing. */
async function fetchSamples() {
  // Fetching the last intervals again completes those for which a store was late.
  const after = Math.max(0, samples.untilMs - 2 * STEP_MS);
  const response = await get("samples", { after });
  const joined = (/** @type {Point[]} */ old, /** @type {Point[]} */ more) => {
    const endMs = more.at(0)?.time_ms ?? Infinity;
    return [...old.filter((point) => response.until_ms - HOUR_MS <= point.time_ms && point.time_ms < endMs), ...more];
  };
  samples.untilMs = response.until_ms;
  samples.cluster = joined(samples.cluster, response.cluster);
  for (const { store_id, points } of response.stores) {
    samples.stores.set(store_id, joined(samples.stores.get(store_id) ?? [], points));
  }
  return response.unavailable;
}

/** @typedef {import("./chart.js").Series} Series */

/**
 * A section of charts, with a choice of the period.
 * @param {string} title
 * @param {[Chart, () => Series[]][]} charts
 */
export function chartSection(title, charts) {
  const missing = h("div");
  const period = choices("Period", "minutes", [["10", "10 min"], ["30", "30 min"], ["60", "1 hour"]]);
  const periodMs = Math.min(HOUR_MS, 60_000 * Math.max(1, Number(here().parameters.minutes) || 10));
  const draw = () => charts.forEach(([chart, of]) => chart.show(of(), samples.untilMs - periodMs, samples.untilMs));
  draw();
  return {
    content: [
      h("div", { class: "section-head" }, h("h2", {}, title), period),
      missing,
      h("div", { class: "pair" }, charts.map(([chart]) => chart.node)),
    ],
    async load() {
      fill(missing, incomplete(await fetchSamples()));
      draw();
    },
  };
}

/** The charts of the cluster or of one store. @param {() => Point[]} points @returns {[Chart, () => Series[]][]} */
export function activityCharts(points) {
  const of = (/** @type {[string, Series["value"]][]} */ ...lines) => () =>
    lines.map(([name, value]) => ({ name, value, points: points() }));
  return [
    [new Chart("Requests", "per second", rate), of(["Reads", (it) => it.reads], ["Writes", (it) => it.writes])],
    [new Chart("Latency", "99th percentile", latency),
      of(["Reads", (it) => it.read_p99_ms], ["Writes", (it) => it.write_p99_ms])],
    [new Chart("Errors", "per second; clients retry most of them", rate),
      of(["Locks and conflicts", (it) => it.key_errors], ["Other", (it) => it.other_errors])],
    [new Chart("Data size", "all replicas", bytes),
      of(["Files", (it) => it.data_bytes], ["Write buffers", (it) => it.write_buffer_bytes])],
  ];
}
