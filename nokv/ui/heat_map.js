// The key map's picture: time from left to right, keys from top to bottom. The pointer or the arrow keys select a cell;
// dragging or Enter zooms in.

import { changed, fill, h, svg } from "./dom.js";
import { timeTicks } from "./format.js";

const HEIGHT = 480;
/** From idle to the peak. Lightness changes in one direction, so the scale can be read without colour. */
const SCALES = {
  light: [[247, 248, 252], [253, 226, 150], [249, 149, 72], [213, 62, 79], [126, 30, 112], [42, 14, 84]],
  dark: [[16, 19, 30], [62, 24, 108], [146, 40, 110], [224, 82, 72], [251, 164, 40], [252, 250, 178]],
};
const DARK = matchMedia("(prefers-color-scheme: dark)");

/** @typedef {{ column: number, row: number }} Cell */

/** Paints values from 0 to 1, a pixel each. Pixels without a value stay transparent.
 * @param {HTMLCanvasElement} canvas @param {number[][]} columns @param {number} rows */
function paint(canvas, columns, rows) {
  const scale = DARK.matches ? SCALES.dark : SCALES.light;
  [canvas.width, canvas.height] = [columns.length, rows];
  const image = new ImageData(columns.length, rows);
  columns.forEach((values, column) => values.forEach((value, row) => {
    const position = value * (scale.length - 1);
    const stop = Math.min(scale.length - 2, Math.floor(position));
    const colour = scale[stop].map((low, part) => low + (scale[stop + 1][part] - low) * (position - stop));
    image.data.set([...colour, 255], 4 * (row * columns.length + column));
  }));
  canvas.getContext("2d")?.putImageData(image, 0, 0);
}

export class HeatMap {
  /** @type {KeyMap | null} */
  #map = null;
  /** @type {Cell | null} */
  #cell = null;
  /** Where a drag began. @type {Cell | null} */
  #anchor = null;
  #canvas = h("canvas", {
    id: "heat-map", tabindex: 0, role: "img", "aria-label": "Key map. The arrow keys select a cell, Enter zooms in.",
  });
  #frame = svg("svg", { class: "frame", "aria-hidden": "true" });
  #keys = h("div", { class: "keys" });
  #times = svg("svg", { class: "times", height: 24, "aria-hidden": "true" });
  #onSelect;
  scale = h("canvas", { class: "scale", "aria-hidden": "true" });
  node = h("div", { class: "heat" }, this.#keys, h("div", { class: "cells" }, this.#canvas, this.#frame), this.#times);

  /** @param {(cell: Cell | null) => void} onSelect */
  constructor(onSelect) {
    this.#onSelect = onSelect;
    const canvas = this.#canvas;
    new ResizeObserver(() => this.#drawTimes()).observe(canvas);
    canvas.addEventListener("pointerdown", (event) => {
      this.#select((this.#anchor = this.#cellAt(event)));
      canvas.setPointerCapture(event.pointerId);
    });
    canvas.addEventListener("pointermove", (event) => this.#select(this.#cellAt(event)));
    canvas.addEventListener("pointerup", (event) => {
      const [from, to] = [this.#anchor, this.#cellAt(event)];
      this.#anchor = null;
      if (from && (from.column !== to.column || from.row !== to.row)) this.#zoom(from, to);
    });
    canvas.addEventListener("pointercancel", () => (this.#anchor = null));
    canvas.addEventListener("keydown", (event) => this.#onKey(event));
  }

  /** @param {KeyMap} map It has columns. @param {number} peak */
  show(map, peak) {
    this.#map = map;
    paint(this.#canvas, map.columns.map((it) => it.map((value) => Math.sqrt(value / (peak || 1)))), map.rows.length);
    paint(this.scale, Array.from({ length: 64 }, (_, step) => [step / 63]), 1);
    const every = Math.ceil(map.rows.length / 24);
    const labels = map.rows.flatMap(({ start }, row) => {
      if (row % every) return [];
      // Neighbouring keys differ at their ends, so a long one is shortened in the middle.
      const text = [...(start ?? "first key").replace("\n", " ").trim()];
      const label = h("code", { title: start }, h("span", {}, text.slice(0, -5).join("")), text.slice(-5).join(""));
      label.style.top = `${(100 * row) / map.rows.length}%`;
      return [label];
    });
    this.#keys.replaceChildren(...labels);
    this.#drawTimes();
    this.#select(this.#cell && this.#within(this.#cell.column, this.#cell.row));
  }

  #drawTimes() {
    if (!this.#map) return;
    const [{ from_ms, step_ms, columns }, width] = [this.#map, this.#canvas.clientWidth];
    const ticks = timeTicks(from_ms, from_ms + step_ms * columns.length, width);
    fill(this.#times, ticks.filter(({ x }) => 24 < x && x < width - 24).map(({ x, label }) =>
      [svg("path", { class: "cursor", d: `M${x} 0v5` }), svg("text", { x, y: 19, "text-anchor": "middle" }, label)]));
  }

  /** @param {number} column @param {number} row @returns {Cell} */
  #within(column, row) {
    const clamp = (/** @type {number} */ value, /** @type {number} */ size) =>
      Math.max(0, Math.min(size - 1, Math.floor(value)));
    return { column: clamp(column, this.#canvas.width), row: clamp(row, this.#canvas.height) };
  }

  /** @param {PointerEvent} event */
  #cellAt({ offsetX, offsetY }) {
    const { width, height, clientWidth } = this.#canvas;
    return this.#within((offsetX / clientWidth) * width, (offsetY / HEIGHT) * height);
  }

  /** @param {KeyboardEvent} event */
  #onKey(event) {
    const { width, height } = this.#canvas;
    const { column, row } = this.#cell ?? { column: width - 1, row: 0 };
    const move = { ArrowLeft: [-1, 0], ArrowRight: [1, 0], ArrowUp: [0, -1], ArrowDown: [0, 1] }[event.key];
    if (move) {
      event.preventDefault();
      const distance = event.shiftKey ? 10 : 1;
      this.#select(this.#within(column + move[0] * distance, row + move[1] * distance));
    } else if (event.key === "Enter") {
      const [across, down] = [Math.ceil(width / 8), Math.ceil(height / 8)];
      this.#zoom(this.#within(column - across, row - down), this.#within(column + across, row + down));
    }
  }

  /** @param {Cell | null} cell */
  #select(cell) {
    this.#cell = cell;
    const { width, height } = this.#canvas;
    const from = this.#anchor ?? cell;
    const percent = (/** @type {number} */ part, /** @type {number} */ whole) => `${(100 * part) / whole}%`;
    fill(this.#frame, cell && from && svg("rect", {
      x: percent(Math.min(from.column, cell.column), width), y: percent(Math.min(from.row, cell.row), height),
      width: percent(Math.abs(from.column - cell.column) + 1, width),
      height: percent(Math.abs(from.row - cell.row) + 1, height),
    }));
    this.#onSelect(cell);
  }

  /** @param {Cell} one @param {Cell} other Opposite corners. */
  #zoom(one, other) {
    if (!this.#map) return;
    const { rows, from_ms, step_ms } = this.#map;
    const last = rows[Math.max(one.row, other.row)];
    location.hash = changed({
      first: rows[Math.min(one.row, other.row)].position,
      end: last.position + last.regions,
      to: from_ms + (Math.max(one.column, other.column) + 1) * step_ms,
      period: (Math.abs(one.column - other.column) + 1) * step_ms,
    });
  }
}
