// Key map: where and when the key space is busy, as a picture and as a list of the busiest ranges.

import { get } from "../api.js";
import { changed, fill, h } from "../dom.js";
import { bytes, counted, dateTime, duration, rate } from "../format.js";
import { HeatMap } from "../heat_map.js";
import { bar, button, card, choices, empty, key, muted, regionLink, table } from "../widgets.js";

/** @type {[string, string][]} */
const MEASURES = [
  ["bytes-written", "Bytes written"], ["keys-written", "Records written"],
  ["bytes-read", "Bytes read"], ["keys-read", "Keys read"],
];
/** @type {[string, string][]} */
const PERIODS = [["60", "1 hour"], ["360", "6 hours"], ["1440", "1 day"], ["10080", "1 week"]];
const UNZOOMED = { first: null, end: null, to: null, period: null };

/** @param {Record<string, string>} parameters @returns {Page} */
export function keyMap({ measure = MEASURES[0][0], minutes = PERIODS[0][0], first, end, to, period }) {
  const format = (/** @type {number} */ value) => `${(measure.startsWith("bytes") ? bytes : rate)(value)}/s`;
  const [peakLabel, since, waiting, busiest] = [h("span"), h("div", { class: "card-foot muted" }), h("div"), h("div")];
  const readout = h("div", { id: "readout", class: "readout", "aria-live": "polite" });
  /** @type {KeyMap} */
  let map;
  const heat = new HeatMap((cell) =>
    fill(readout, cell ? describe(map, cell, format) : muted("Point at the map for values. Drag to zoom in.")));
  const picture = h("section", { class: "card", hidden: true },
    h("div", { class: "card-head" }, readout, h("div", { class: "scale-legend muted" }, "0", heat.scale, peakLabel)),
    heat.node, since);
  const toolbar = h("div", { class: "toolbar" },
    choices("Measure", "measure", MEASURES), choices("Period", "minutes", PERIODS, UNZOOMED),
    Boolean(to) && button("Reset zoom", changed(UNZOOMED)));
  return {
    content: [toolbar, waiting, picture, busiest],
    async load() {
      map = await get("key-map", { measure, first, end, to, period: period ?? Number(minutes) * 60_000 });
      picture.hidden = map.columns.length === 0;
      fill(waiting, picture.hidden && h("div", { class: "card" },
        empty("No data for this period", "The placement leader records the load of all regions every five seconds.")));
      if (picture.hidden) return fill(busiest);
      const peak = Math.max(0, ...map.columns.map((values) => Math.max(0, ...values)));
      heat.show(map, peak);
      fill(peakLabel, format(peak));
      fill(since, `Recorded by store ${map.leader_store_id}, the placement leader, since ${dateTime(map.since_ms)}. `,
        `A cell is ${counted(map.rows[0].regions, "region")} for ${duration(map.step_ms)}. Hatched: no data.`);
      fill(busiest, busiestRanges(map, format));
    },
  };
}

/** @param {KeyMap} map @param {number} row */
const endOf = (map, row) => (row + 1 < map.rows.length ? map.rows[row + 1].start : map.end);

/** @param {KeyMap["rows"][number]} row */
const regionsOf = ({ region_id, regions }) => [regionLink(region_id), regions > 1 && ` and ${regions - 1} more`];

/** @param {KeyMap} map @param {import("../heat_map.js").Cell} cell @param {(value: number) => string} format */
function describe(map, { column, row }, format) {
  const value = map.columns[column].at(row);
  return [
    h("strong", {}, value === undefined ? "No data" : format(value)),
    h("span", {}, key(map.rows[row].start, "first key"), " to ", key(endOf(map, row), "the end")),
    muted("Region ", regionsOf(map.rows[row])),
    muted(dateTime(map.from_ms + column * map.step_ms)),
  ];
}

/** @param {KeyMap} map @param {(value: number) => string} format */
function busiestRanges(map, format) {
  const recorded = map.columns.filter((values) => values.length > 0);
  const loads = map.rows.map((_, row) => ({
    row,
    mean: recorded.reduce((sum, values) => sum + values[row], 0) / recorded.length,
    peak: Math.max(...recorded.map((values) => values[row])),
  }));
  const total = loads.reduce((sum, { mean }) => sum + mean, 0);
  const top = loads.filter(({ mean }) => mean > 0).sort((a, b) => b.mean - a.mean).slice(0, 5);
  return card("Busiest ranges", muted("in the part shown"), top.length === 0 ? empty("No load") :
    table("Busiest ranges", top, [
      ["Start key", ({ row }) => key(map.rows[row].start, "first key")],
      ["End key", ({ row }) => key(endOf(map, row), "no end")],
      ["Region", ({ row }) => regionsOf(map.rows[row])],
      ["Mean", ({ mean }) => format(mean), "number"],
      ["Peak", ({ peak }) => format(peak), "number"],
      ["Share", ({ mean }) => [bar([[mean / total, "series-0"]]), `${Math.round((100 * mean) / total)}%`]],
    ]));
}
