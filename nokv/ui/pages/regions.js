// Regions: a page of them, searched, filtered and sorted by the placement leader.

import { get } from "../api.js";
import { addressOf, changed, fill, h } from "../dom.js";
import { bytes, count, rate, sentence } from "../format.js";
import { badge, button, choices, empty, key, muted, table } from "../widgets.js";

/** @param {Record<string, string>} parameters @returns {Page} */
export function regions(parameters) {
  const listed = h("section", { class: "card" });
  const filter = parameters.region ? `Region ${parameters.region}` : parameters.store && `On store ${parameters.store}`;
  const toolbar = h("div", { class: "toolbar" },
    search(parameters),
    Boolean(filter) && h("a", { class: "button", href: changed({ region: null, store: null }) }, `${filter} ✕`),
    choices("Health", "unhealthy", [["", "All"], ["true", "Unhealthy"]], { offset: null }));
  return {
    content: [toolbar, listed],
    async load() {
      const { regions, matching, page_size } = await get("regions", parameters);
      const offset = Number(parameters.offset ?? 0);
      const end = offset + regions.length;
      const none = parameters.unhealthy ? "No unhealthy regions" : "No region matches";
      fill(listed, regions.length ? regionTable(regions, parameters.order ?? "key") : empty(none),
        matching > 0 && h("div", { class: "card-foot" },
          h("span", { id: "matching", class: "muted" }, `${count(offset + 1)}–${count(end)} of ${count(matching)}`),
          button("Previous", offset > 0 && changed({ offset: Math.max(0, offset - page_size) })),
          button("Next", end < matching && changed({ offset: end }))));
    },
  };
}

/** @param {Record<string, string>} parameters */
function search(parameters) {
  const input = h("input", {
    id: "search", type: "search", value: parameters.key, placeholder: "Find the region of a key: text or hex:…",
    "aria-label": "Key", spellcheck: "false",
  });
  const raw = h("input", { type: "checkbox", checked: Boolean(parameters.raw) });
  const form = h("form", { class: "toolbar", role: "search" },
    input, h("label", {}, raw, " Raw key"), h("button", { id: "find", class: "button primary" }, "Find"));
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    location.hash = addressOf("regions", { key: input.value, raw: raw.checked });
  });
  return form;
}

/** @param {Region["replicas"][number]} replica */
function replica({ store_id, role, is_healthy }) {
  const mark = !is_healthy ? "✕ " : role === "leader" ? "★ " : "";
  const title = `Store ${store_id}: ${role}${is_healthy ? "" : ", unhealthy"}`;
  const href = addressOf("stores", { store: store_id });
  return h("a", { class: `chip ${is_healthy ? role : "bad"}`, title, "aria-label": title, href }, mark, store_id);
}

/** @param {Region} region */
const health = ({ problems, operator }) => [
  problems.length ? problems.map((text) => h("div", {}, badge("warning", sentence(text)))) : badge("good", "Healthy"),
  operator && muted(` operator: ${operator}`),
];

/** @param {Region[]} regions @param {string} current */
function regionTable(regions, current) {
  const sorting = (/** @type {string} */ title, /** @type {string} */ order) =>
    h("a", { id: `by-${order}`, href: changed({ order, offset: null }), "aria-current": order === current && "true" },
      title, order === current && (order === "key" ? " ↑" : " ↓"));
  return table("Regions", regions, [
    ["Region", (it) => it.region_id],
    [sorting("Start key", "key"), (it) => key(it.start, "first key"), "bound"],
    ["End key", (it) => key(it.end, "no end"), "bound"],
    ["Stores (★ leader)", (it) => it.replicas.toSorted((a, b) => a.store_id - b.store_id).map(replica)],
    [sorting("Size", "size"), (it) => bytes(it.size_bytes), "number"],
    [sorting("Keys read/s", "reads"), (it) => rate(it.keys_read), "number"],
    [sorting("Records written/s", "writes"), (it) => rate(it.keys_written), "number"],
    ["Health", health, "wrap"],
  ]);
}
