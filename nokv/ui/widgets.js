// The parts that pages are made of. A state is shown by a symbol and a word, and by colour only in addition.

import { addressOf, changed, h, here, svg } from "./dom.js";
import { counted, sentence } from "./format.js";

/** @typedef {"good" | "warning" | "bad" | "neutral"} Tone */

const SYMBOLS = {
  good: "M8 1.5a6.5 6.5 0 1 0 0 13a6.5 6.5 0 0 0 0-13M5.2 8.2l2 2l3.6-4.1",
  warning: "M8 1.8l6.6 12H1.4zM8 6.4v3.1M8 11.6v.1",
  bad: "M5.3 1.5h5.4l3.8 3.8v5.4l-3.8 3.8H5.3l-3.8-3.8V5.3zM5.8 5.8l4.4 4.4M10.2 5.8l-4.4 4.4",
  neutral: "M8 1.5a6.5 6.5 0 1 0 0 13a6.5 6.5 0 0 0 0-13M8 7.4v3.7M8 5v.1",
};

/** @param {string} path In a square of 16. */
export const icon = (path) =>
  svg("svg", { class: "icon", viewBox: "0 0 16 16", "aria-hidden": "true" }, svg("path", { d: path }));

/** @param {Tone} tone @param {string} text */
export const badge = (tone, text) => h("span", { class: `badge ${tone}` }, icon(SYMBOLS[tone]), text);

/** A message of the node, in which commands stand in backquotes. @param {string} text */
export const message = (text) => text.split("`").map((part, index) => (index % 2 ? h("code", {}, part) : part));

/** @param {Tone} tone @param {string} headline @param {Child[]} details */
export const notice = (tone, headline, ...details) =>
  h("div", { class: `notice ${tone}` }, icon(SYMBOLS[tone]),
    h("div", {}, h("strong", {}, message(sentence(headline))), details));

/** @param {Problem[]} problems @returns {Tone} */
export const toneOf = (problems) => (problems.some((problem) => problem.is_failure) ? "bad" : "warning");

/** @param {string} beginning Of the headline. @param {Problem[]} problems @param {Child[]} details */
export const problemNotice = (beginning, problems, ...details) =>
  notice(toneOf(problems), `${beginning} ${counted(problems.length, "problem")}`,
    h("ul", {}, problems.map(({ cause, remedy }) =>
      h("li", {}, message(sentence(cause)), remedy && h("div", {}, muted("Remedy: ", message(remedy)))))), details);

/** The stores that are missing from a page. @param {string[]} reasons */
export const incomplete = (reasons) =>
  reasons.length > 0 && notice("warning", "Some stores are not included", list(reasons));

/** @param {string[]} sentences */
const list = (sentences) => h("ul", {}, sentences.map((text) => h("li", {}, message(sentence(text)))));

/** @param {string} title @param {Child} aside @param {Child[]} content */
export const card = (title, aside, ...content) =>
  h("section", { class: "card" }, h("div", { class: "card-head" }, h("h2", {}, title), aside), content);

/** @param {Child[]} content */
export const muted = (...content) => h("span", { class: "muted" }, content);

/** @param {string} headline @param {Child[]} advice */
export const empty = (headline, ...advice) =>
  h("div", { class: "empty" }, h("strong", {}, sentence(headline)), h("p", {}, advice));

/** @param {string} label @param {Child} value @param {Child[]} details */
export const tile = (label, value, ...details) =>
  h("div", { class: "card tile", "data-tile": label },
    h("h2", {}, label), h("div", { class: "value" }, value), h("div", { class: "muted" }, details));

/** @param {[string, Child][]} pairs */
export const facts = (pairs) => h("dl", {}, pairs.map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]));

/** A bar of parts, each a share from 0 to 1 with a class. @param {[number, string][]} parts */
export function bar(parts) {
  let x = 0;
  const rectangles = parts.map(([share, name]) => {
    x += share;
    return svg("rect", { class: name, x: `${100 * (x - share)}%`, width: `${100 * share}%`, height: "100%" });
  });
  return svg("svg", { class: "bar", "aria-hidden": "true" }, rectangles);
}

/**
 * @param {Bound} text A second line names the key's space.
 * @param {string} [open] What stands for the open end of a range.
 */
export function key(text, open) {
  if (text === null) return muted(open);
  const [, own, place] = /^([^\n]*)(?:\n\((.*)\))?$/s.exec(text) ?? ["", text];
  return h("code", { class: "key", title: text }, own, place && h("small", { class: "muted" }, place));
}

/** @param {number} id */
export const storeLink = (id) => h("a", { href: addressOf("stores", { store: id }) }, `Store ${id}`);

/** @param {number} id */
export const regionLink = (id) => h("a", { href: addressOf("regions", { region: id }) }, id);

/**
 * Links that set one parameter of the address. The first is the default.
 * @param {string} label @param {string} parameter @param {[string, string][]} options Values and their texts.
 * @param {Values} [reset] Parameters that a choice makes obsolete.
 */
export function choices(label, parameter, options, reset = {}) {
  const current = here().parameters[parameter] ?? options[0][0];
  const link = (/** @type {[string, string]} */ [value, text]) => h("a", {
    id: `${parameter}-${value}`, href: changed({ ...reset, [parameter]: value }),
    "aria-current": value === current && "true",
  }, text);
  return h("div", { class: "choices", role: "group", "aria-label": label }, options.map(link));
}

/** A link that looks like a button. @param {string} text @param {string | false} href Disabled if false. */
export const button = (text, href) =>
  h("a", { class: "button", id: text.replaceAll(" ", "-"), href, "aria-disabled": !href && "true" }, text);

/**
 * @template T
 * @param {string} label
 * @param {T[]} rows
 * @param {[title: Child, cell: (row: T) => Child, className?: string][]} columns
 */
export const table = (label, rows, columns) =>
  h("div", { class: "scroll", role: "region", "aria-label": label, tabindex: 0 }, h("table", {},
    h("thead", {}, h("tr", {}, columns.map(([title, , name]) => h("th", { class: name, scope: "col" }, title)))),
    h("tbody", {}, rows.map((row) =>
      h("tr", {}, columns.map(([, cell, name]) => h("td", { class: name }, cell(row))))))));
