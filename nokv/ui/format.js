// Numbers and times as text. Times are in the browser's time zone.

const SIGNIFICANT = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const COMPACT = new Intl.NumberFormat("en", { maximumSignificantDigits: 3, notation: "compact" });
const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });

/** @param {number} value */
export const count = (value) => WHOLE.format(value);

/** @param {number} value */
export const rate = (value) => (value < 100 ? SIGNIFICANT : value < 100_000 ? WHOLE : COMPACT).format(value);

/** @param {number} value @param {string} noun */
export const counted = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;

/** @param {number} value */
export function bytes(value) {
  const power = Math.min(5, Math.max(0, Math.floor(Math.log2(value) / 10)));
  return `${rate(value / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][power]}`;
}

/** @param {number} ms */
export const latency = (ms) => (ms < 1000 ? `${SIGNIFICANT.format(ms)} ms` : `${SIGNIFICANT.format(ms / 1000)} s`);

/** @param {number} ms */
export function duration(ms) {
  /** @type {[string, number][]} */
  const units = [["d", 86_400_000], ["h", 3_600_000], ["min", 60_000]];
  const [unit, size] = units.find(([, size]) => ms >= 2 * size || ms === size) ?? ["s", 1000];
  return `${Math.max(0, Math.floor(ms / size))} ${unit}`;
}

/** `2026-12-26 08:30:05` @param {number} ms */
export function dateTime(ms) {
  const local = new Date(ms - new Date(ms).getTimezoneOffset() * 60_000);
  return local.toISOString().slice(0, 19).replace("T", " ");
}

/** `08:30:05` @param {number} ms */
export const time = (ms) => dateTime(ms).slice(11);

/** @param {string} text */
export const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/**
 * Round times for the labels of an axis, about 90 pixels apart or more.
 * @param {number} fromMs @param {number} toMs @param {number} width
 */
export function timeTicks(fromMs, toMs, width) {
  const seconds = [5, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 10_800, 21_600, 43_200, 86_400];
  const step = 1000 * (seconds.find((step) => (step * 1000 * width) / (toMs - fromMs) >= 90) ?? 172_800);
  const zone = new Date(fromMs).getTimezoneOffset() * 60_000;
  const [start, end] = step < 60_000 ? [11, 19] : step < 43_200_000 ? [11, 16] : [5, 16];
  const ticks = [];
  for (let ms = Math.ceil((fromMs - zone) / step) * step + zone; ms <= toMs; ms += step) {
    ticks.push({ x: ((ms - fromMs) / (toMs - fromMs)) * width, label: dateTime(ms).slice(start, end) });
  }
  return ticks;
}
