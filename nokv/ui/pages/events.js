// Events: what has happened in the cluster, newest first.

import { get } from "../api.js";
import { changed, fill, h } from "../dom.js";
import { dateTime, sentence } from "../format.js";
import { badge, button, choices, empty, message, muted, regionLink, storeLink, table } from "../widgets.js";

const KINDS = [
  "store", "placement", "operator", "setting", "backup", "restore", "recovery", "upgrade", "consistency", "replication",
];

/** @param {Record<string, string>} parameters @returns {Page} */
export function events({ kind, before }) {
  const listed = h("section", { class: "card" });
  const kinds = KINDS.map((name) => /** @type {[string, string]} */ ([name, sentence(name)]));
  const toolbar = h("div", { class: "toolbar" }, choices("Kind", "kind", [["", "All"], ...kinds], { before: null }));
  return {
    content: [toolbar, listed],
    async load() {
      const { events, has_more } = await get("events", { kind, before });
      fill(listed, events.length ? eventTable(events) : empty("No events"),
        (has_more || Boolean(before)) && h("div", { class: "card-foot" }, h("span"),
          button("Newest", Boolean(before) && changed({ before: null })),
          button("Older", has_more && changed({ before: events.at(-1)?.sequence }))));
    },
  };
}

/** @param {ClusterEvent[]} events */
const eventTable = (events) => table("Events", events, [
  ["Time", (it) => muted(dateTime(it.time_ms))],
  ["Kind", (it) => badge(it.is_warning ? "warning" : "neutral", sentence(it.kind))],
  ["Event", (it) => message(it.kind === "setting" ? it.message : sentence(it.message)), "text"],
  ["Store", (it) => it.store_id > 0 && storeLink(it.store_id)],
  ["Region", (it) => it.region_id > 0 && regionLink(it.region_id)],
  ["User", (it) => it.user],
]);
