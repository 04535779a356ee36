// Overview: whether the cluster is healthy and why not, its main figures, and its activity.

import { addressOf, fill, h } from "../dom.js";
import { bytes, count, duration, latency, rate, sentence } from "../format.js";
import { activityCharts, chartSection, newest, samples } from "../samples.js";
import { bar, card, muted, notice, problemNotice, regionLink, table, tile } from "../widgets.js";
import { storeTable, withoutPlacement } from "./stores.js";

/** @returns {Page} */
export function overview() {
  const [health, ofCluster, ofSamples, below] = [h("div"), h("div"), h("div"), h("div", { class: "page" })];
  const charts = chartSection("Activity", activityCharts(() => samples.cluster));
  fill(ofSamples, activityTiles());
  return {
    content: [health, h("div", { class: "tiles" }, ofCluster, ofSamples), charts.content, below],
    everyMs: 2500,
    async load() {
      await charts.load();
      fill(ofSamples, activityTiles());
    },
    show(cluster) {
      const { view } = cluster;
      fill(health, view ? healthNotice(view) : withoutPlacement(cluster));
      fill(ofCluster, view && clusterTiles(view));
      fill(below, view && [storeTable(view), view.operators.length > 0 && operatorTable(view.operators)]);
    },
  };
}

/** @param {View} view */
function healthNotice({ problems }) {
  if (problems.length === 0) {
    return notice("good", "The cluster is healthy",
      h("p", {}, "Placement reports no problem with any store, region or job."));
  }
  return problemNotice("The cluster has", problems,
    problems.some((problem) => ["regions", "stores", "placement"].includes(problem.check)) &&
      h("a", { href: addressOf("regions", { unhealthy: true }) }, "Show unhealthy regions"));
}

/** @param {View} view */
function clusterTiles(view) {
  const stores = view.stores.filter((store) => store.state !== "gone");
  const up = stores.filter((store) => store.state === "well").length;
  const capacity = stores.reduce((sum, store) => sum + store.capacity_bytes, 0);
  const free = stores.reduce((sum, store) => sum + store.available_bytes, 0);
  const used = capacity && 1 - free / capacity;
  return [
    tile("Stores up", [up, muted(` of ${stores.length}`)], `Placement leader: store ${view.leader_store_id}`),
    tile("Regions", count(view.regions),
      `${count(view.regions_lacking_replicas)} under-replicated, `,
      `${count(view.regions_without_leader)}\u00a0leaderless`),
    tile("Disk space used", `${Math.round(100 * used)}%`, bar([[used, "series-0"]]), `${bytes(free)} free`),
    ...replicationTiles(view),
  ];
}

/** @param {View} view */
function replicationTiles({ replication }) {
  if (!replication) return [];
  const { role, phase, lag_ms } = replication;
  return [tile("Replication lag", duration(lag_ms), `${sentence(role)} cluster, ${phase}`)];
}

function activityTiles() {
  const point = newest(samples.cluster);
  const ms = (/** @type {number | null | undefined} */ value) => (value == null ? "–" : latency(value));
  return [
    tile("Reads per second", point ? rate(point.reads) : "–", `99th percentile: ${ms(point?.read_p99_ms)}`),
    tile("Writes per second", point ? rate(point.writes) : "–", `99th percentile: ${ms(point?.write_p99_ms)}`),
  ];
}

/** @param {Operator[]} operators */
const operatorTable = (operators) => card("Running operators", muted(count(operators.length)),
  table("Running operators", operators, [
    ["Region", (it) => regionLink(it.region_id)],
    ["Kind", (it) => sentence(it.kind)],
    ["Reason", (it) => it.reason, "text"],
    ["Step", (it) => `${Math.min(it.at + 1, it.steps.length)} of ${it.steps.length}: ${it.steps[it.at] ?? "done"}`],
    ["Age", (it) => duration(it.age_ms), "number"],
  ]));
