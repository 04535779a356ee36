// A line chart over time. The legend shows the newest values, or those under the pointer or the arrow keys.

import { fill, h, svg } from "./dom.js";
import { bytes, time, timeTicks } from "./format.js";
import { card, muted } from "./widgets.js";

export const STEP_MS = 5000;
const HEIGHT = 190;
const MARGIN = { left: 62, right: 14, top: 10, bottom: 24 };
/** Lines differ in colour and in their dashes. */
const STYLES = 6;

/** @typedef {{ name: string, points: Point[], value: (point: Point) => number | null }} Series */

/** A round distance between grid lines, so that four of them reach `peak`. @param {number} peak @param {number} base */
function gridStep(peak, base) {
  const unit = base ** Math.max(0, Math.floor(Math.log(peak) / Math.log(base)));
  const least = peak / unit / 4;
  const power = 10 ** Math.floor(Math.log10(least));
  return unit * power * ([1, 2, 2.5, 5].find((factor) => factor * power >= least) ?? 10);
}

export class Chart {
  /** @type {Series[]} */
  #series = [];
  #fromMs = 0;
  #toMs = 0;
  /** @type {number | null} */
  #cursorMs = null;
  #legend = h("div", { class: "legend", "aria-live": "off" });
  #plot = svg("svg", { class: "chart", height: HEIGHT, tabindex: 0, role: "img" });
  #format;

  /** @param {string} title @param {string} unit @param {(value: number) => string} format */
  constructor(title, unit, format) {
    this.#format = format;
    this.node = card(title, muted(unit), this.#plot, this.#legend);
    this.#plot.setAttribute("aria-label", `${title}. The arrow keys select a time.`);
    new ResizeObserver(() => this.#draw()).observe(this.node);
    this.#plot.addEventListener("pointermove", (event) => {
      const share = (event.clientX - this.#plot.getBoundingClientRect().left - MARGIN.left) / this.#width();
      this.#select(this.#fromMs + share * (this.#toMs - this.#fromMs));
    });
    for (const name of ["pointerleave", "blur"]) this.#plot.addEventListener(name, () => this.#select(null));
    this.#plot.addEventListener("keydown", (event) => {
      const direction = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
      if (direction) this.#select((this.#cursorMs ?? this.#toMs) + direction * STEP_MS * (event.shiftKey ? 12 : 1));
    });
  }

  /** @param {Series[]} series @param {number} fromMs @param {number} toMs */
  show(series, fromMs, toMs) {
    const isShown = (/** @type {Point} */ point) => fromMs <= point.time_ms && point.time_ms <= toMs;
    this.#series = series.map((one) => ({ ...one, points: one.points.filter(isShown) }));
    [this.#fromMs, this.#toMs] = [fromMs, toMs];
    this.#draw();
  }

  /** @param {number | null} ms */
  #select(ms) {
    this.#cursorMs = ms && Math.min(this.#toMs, Math.max(this.#fromMs, Math.round(ms / STEP_MS) * STEP_MS));
    this.#legend.setAttribute("aria-live", ms ? "polite" : "off");
    this.#draw();
  }

  #width = () => this.#plot.getBoundingClientRect().width - MARGIN.left - MARGIN.right;

  #draw() {
    const [width, bottom] = [this.#width(), HEIGHT - MARGIN.bottom];
    if (width <= 0 || !this.#toMs) return;
    const peaks = this.#series.map(({ points, value }) => Math.max(0, ...points.map((point) => value(point) ?? 0)));
    const step = gridStep(Math.max(0, ...peaks) || 4, this.#format === bytes ? 1024 : 1000);
    const x = (/** @type {number} */ ms) => MARGIN.left + ((ms - this.#fromMs) / (this.#toMs - this.#fromMs)) * width;
    const y = (/** @type {number} */ value) => bottom - (value / (4 * step)) * (bottom - MARGIN.top);
    const grid = [0, 1, 2, 3, 4].map((line) => [
      svg("path", { class: "grid", d: `M${MARGIN.left} ${Math.round(y(line * step)) + 0.5}h${width}` }),
      svg("text", { x: MARGIN.left - 8, y: y(line * step) + 4, "text-anchor": "end" }, this.#format(line * step)),
    ]);
    const times = timeTicks(this.#fromMs, this.#toMs, width).filter((tick) => tick.x < width - 12).map((tick) =>
      svg("text", { x: MARGIN.left + tick.x, y: HEIGHT - 5, "text-anchor": "middle" }, tick.label));
    const lines = this.#series.map((series, index) => {
      const runs = unbroken(series).map((run) => run.map(([ms, value]) => [x(ms).toFixed(1), y(value).toFixed(1)]));
      const area = runs.map((run) => `M${run[0][0]} ${bottom}L${run.join("L")}V${bottom}z`).join("");
      return svg("g", { class: `series-${index % STYLES}` },
        index === 0 && this.#series.length <= 2 && svg("path", { class: "area", d: area }),
        svg("path", { class: "line", d: runs.map((run) => `M${run.join("L")}h0`).join("") }));
    });
    const cursor = this.#cursorMs && svg("path", { class: "cursor", d: `M${x(this.#cursorMs)} 0V${bottom}` });
    fill(this.#plot, svg("g", {}, grid), svg("g", {}, times), lines, cursor || null);
    this.#drawLegend(this.#cursorMs ?? this.#toMs);
  }

  /** @param {number} ms */
  #drawLegend(ms) {
    const entries = this.#series.map(({ name, points, value }, index) => {
      const point = points.find((point) => point.time_ms === ms);
      const shown = point && value(point);
      const sample = svg("svg", { class: `series-${index % STYLES}`, width: 22, height: 8, "aria-hidden": "true" },
        svg("path", { class: "line", d: "M1 4h20" }));
      return h("span", {}, sample, name, h("strong", {}, shown == null ? "–" : this.#format(shown)));
    });
    fill(this.#legend, entries, h("time", { class: "muted" }, time(ms)));
  }
}

/** The times and values of a series, broken where a sample is missing. @param {Series} series */
function unbroken({ points, value }) {
  /** @type {[number, number][][]} */
  const runs = [];
  let lastMs = 0;
  for (const point of points) {
    const shown = value(point);
    if (shown === null) continue;
    if (point.time_ms - lastMs > 2 * STEP_MS) runs.push([]);
    runs[runs.length - 1].push([point.time_ms, shown]);
    lastMs = point.time_ms;
  }
  return runs;
}
