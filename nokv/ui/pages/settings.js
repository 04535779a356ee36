// Settings and backups: how the cluster is configured, what holds old versions, and what can be restored.

import { get } from "../api.js";
import { fill, h } from "../dom.js";
import { bytes, dateTime, duration, sentence } from "../format.js";
import { badge, card, empty, facts, message, muted, table } from "../widgets.js";

/** @returns {Page} */
export function settings() {
  const [ofCluster, ofBackups, ofList, ofSettings] = [h("div"), h("div"), h("div"), h("div")];
  const loadBackups = async () => {
    const backups = await get("backups");
    fill(ofBackups, backupPlans(backups));
    fill(ofList, backupList(backups));
  };
  const loadSettings = async () => fill(ofSettings, settingTable((await get("settings")).settings));
  return {
    content: [h("div", { class: "pair" }, ofCluster, ofBackups), ofList, ofSettings],
    // Listing backups reads their location, which may be billed.
    everyMs: 30_000,
    load: async () => void (await Promise.all([loadBackups(), loadSettings()])),
    show: ({ view, now_ms, cluster_name }) => fill(ofCluster, view && clusterFacts(view, now_ms, cluster_name)),
  };
}

/** @param {View} view @param {number} nowMs @param {string | null} clusterName */
function clusterFacts(view, nowMs, clusterName) {
  const moment = (/** @type {number} */ ms) => [dateTime(ms), muted(` · ${duration(nowMs - ms)} ago`)];
  const holds = view.holds.map(({ name, time_ms }) => h("div", {}, h("code", {}, name), " at ", moment(time_ms)));
  return card("Cluster", null, facts([
    ["Cluster name", clusterName ?? muted("none")],
    ["Cluster id", h("code", {}, view.cluster_id)],
    ["Cluster version", view.cluster_version],
    ["Placement members", `Stores ${view.member_store_ids.join(", ")}`],
    ["Safe point", view.safe_point_ms ? moment(view.safe_point_ms) : muted("not set yet")],
    ["Reached every region", view.reached_safe_point_ms ? moment(view.reached_safe_point_ms) : muted("–")],
    ["Holds on old versions", holds.length ? holds : muted("none")],
  ]));
}

/** @param {Backups} backups */
function backupPlans({ schedule, details }) {
  const seconds = (/** @type {number} */ value) => duration(1000 * value);
  const failed = (/** @type {string} */ error) => error && h("div", {}, badge("bad", sentence(error)));
  const log = details?.log;
  const last = schedule?.last_ms ? dateTime(schedule.last_ms) : muted("–");
  return card("Backup plans", null, facts([
    ["Schedule", schedule
      ? `Every ${seconds(schedule.every_s)}, full every ${seconds(schedule.full_every_s || schedule.every_s)}, ` +
        `kept for ${seconds(schedule.keep_s)}`
      : [badge("warning", "None"), muted(" see ", h("code", {}, "nokv backup schedule"))]],
    ["Location", schedule ? h("code", {}, schedule.location) : muted("–")],
    ["Last scheduled backup", [last, failed(schedule?.error ?? "")]],
    ["Log backup", !details ? muted("requires the permission admin") : !log ? muted("not started") : [
      log.is_stopped ? badge("warning", "Stopped") : badge("good", "Running"), ` up to ${dateTime(log.checkpoint_ms)}`,
      h("div", {}, h("code", {}, log.location)), failed(log.error),
    ]],
  ]));
}

/** @param {Backups} backups */
function backupList({ details }) {
  const tone = (/** @type {string} */ state) =>
    (state === "complete" ? "good" : state === "damaged" ? "bad" : "neutral");
  return card("Backups", null,
    !details ? empty("Listing backups requires the permission admin")
    : !details.list?.length ? empty("No backups to show", sentence(details.list_error ?? ""))
    : table("Backups", details.list, [
      ["Time", (it) => dateTime(it.time_ms)],
      ["Id", (it) => h("code", {}, it.id)],
      ["Kind", (it) => (it.is_full ? "Full" : "Incremental")],
      ["Size", (it) => bytes(it.bytes), "number"],
      ["State", (it) => [badge(tone(it.state), sentence(it.state)), " ", it.problem], "text"],
    ]));
}

/** @param {Setting[]} settings */
const settingTable = (settings) =>
  card("Cluster settings", muted("Change one with ", h("code", {}, "nokv cluster set NAME VALUE")),
    table("Cluster settings", settings, [
      ["Name", (it) => h("code", {}, it.name)],
      ["Value", ({ value, default_value }) =>
        value === default_value ? value : [h("strong", {}, value), muted(` default ${default_value}`)]],
      ["Description", (it) => muted(message(it.description)), "text"],
      ["Changed", (it) => it.changed_ms > 0 && [dateTime(it.changed_ms), it.changed_by && ` by ${it.changed_by}`]],
    ]));
