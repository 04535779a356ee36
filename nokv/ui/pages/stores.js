// Stores: all of them side by side, or one with its activity and hot keys.

import { get } from "../api.js";
import { Chart } from "../chart.js";
import { addressOf, fill, h } from "../dom.js";
import { bytes, count, duration, latency, rate, sentence } from "../format.js";
import { activityCharts, chartSection, samples } from "../samples.js";
import { badge, bar, button, card, empty, key, muted, notice, regionLink, storeLink, table } from "../widgets.js";

/** The states of `nokv cluster status`; all others are warnings.
 * @type {Record<string, [import("../widgets.js").Tone, string] | undefined>} */
const STATES = {
  well: ["good", "Up"],
  silent: ["bad", "Disconnected"],
  down: ["bad", "Down"],
  stalled: ["bad", "Stalled"],
  unreachable: ["bad", "Unreachable"],
  "not heard of yet": ["warning", "No heartbeat"],
  leaving: ["neutral", "Removing"],
  gone: ["neutral", "Removed"],
};

/** Nodes set it themselves. */
const PLACEMENT_LABEL = "nokv-placement";

/** @param {Cluster} cluster */
export const withoutPlacement = ({ is_static, error }) =>
  notice(is_static ? "neutral" : "bad", "The state of the cluster is not available", h("p", {}, sentence(error ?? "")));

/** @param {Store} store */
function state({ state, heartbeat_age_ms, drain_left, drain_from }) {
  const [tone, word] = STATES[state] ?? ["warning", sentence(state)];
  const detail = state === "leaving" ? `${drain_left} of ${drain_from} replicas left`
    : ["silent", "down"].includes(state) && `for ${duration(heartbeat_age_ms)}`;
  return [badge(tone, word), detail && muted(` ${detail}`)];
}

/** @param {Store} store */
function disk({ capacity_bytes, available_bytes }) {
  if (!capacity_bytes) return muted("unknown");
  const used = 1 - available_bytes / capacity_bytes;
  return [bar([[used, used > 0.85 ? "series-1" : "series-0"]]), `${Math.round(100 * used)}%`,
    muted(` · ${bytes(available_bytes)} free`)];
}

/** @param {View} view @param {Store[]} stores */
export const storeTable = (view, stores = view.stores.filter((store) => store.state !== "gone")) =>
  h("section", { class: "card" }, table("Stores", stores, [
    ["Store", (it) => storeLink(it.store_id)],
    ["State", state],
    ["Address", (it) => h("code", {}, it.address)],
    ["Labels", (it) => it.labels.filter((label) => label.key !== PLACEMENT_LABEL)
      .map((label) => h("span", { class: "chip" }, `${label.key}=${label.value}`))],
    ["Placement", ({ store_id: id }) =>
      id === view.leader_store_id ? "Leader" : muted(view.member_store_ids.includes(id) ? "Member" : "–")],
    ["Replicas", (it) => count(it.peers), "number"],
    ["Leaders", (it) => count(it.leaders), "number"],
    ["Data", (it) => bytes(it.bytes), "number"],
    ["Disk used", disk],
    ["Version", (it) => it.version],
  ]));

/** @param {Record<string, string>} parameters @returns {Page} */
export function stores({ store }) {
  if (store) return oneStore(Number(store));
  const listed = h("div");
  const byStore = (/** @type {(point: Point) => number | null} */ value) => () =>
    [...samples.stores].sort(([a], [b]) => a - b).map(([id, points]) => ({ name: `Store ${id}`, points, value }));
  const charts = chartSection("Activity by store", [
    [new Chart("Reads", "per second", rate), byStore((it) => it.reads)],
    [new Chart("Writes", "per second", rate), byStore((it) => it.writes)],
    [new Chart("Read latency", "99th percentile", latency), byStore((it) => it.read_p99_ms)],
    [new Chart("Write latency", "99th percentile", latency), byStore((it) => it.write_p99_ms)],
  ]);
  return {
    content: [listed, charts.content],
    load: charts.load,
    show: (cluster) =>
      fill(listed, cluster.view ? storeTable(cluster.view, cluster.view.stores) : withoutPlacement(cluster)),
  };
}

/** @param {number} id @returns {Page} */
function oneStore(id) {
  const [uptime, listed, hot] = [muted(), h("div"), h("div", { class: "pair" })];
  const charts = chartSection("Activity", activityCharts(() => samples.stores.get(id) ?? []));
  const head = h("div", { class: "section-head" }, h("h2", {}, `Store ${id} `, uptime), h("div", { class: "toolbar" },
    button("Regions", addressOf("regions", { store: id })), button("Slow requests", addressOf("slow", { store: id }))));
  const loadStore = async () => {
    const store = await get("store", { store: id });
    fill(uptime, `running for ${duration(store.uptime_ms)}`);
    fill(hot, hotKeys("Most read keys", store.hot_reads), hotKeys("Most written keys", store.hot_writes));
  };
  return {
    content: [head, listed, charts.content, hot],
    load: async () => void (await Promise.all([charts.load(), loadStore()])),
    show: ({ view }) => fill(listed, view && storeTable(view, view.stores.filter((store) => store.store_id === id))),
  };
}

/** @param {string} title @param {HotKey[]} keys */
const hotKeys = (title, keys) => card(title, muted("estimated from a sample"),
  keys.length === 0 ? empty("No hot keys") : table(title, keys, [
    ["Key", (it) => [key(it.key), it.is_raw && muted(" raw")]],
    ["Region", (it) => regionLink(it.region_id)],
    ["Per second", (it) => rate(it.per_second), "number"],
  ]));
