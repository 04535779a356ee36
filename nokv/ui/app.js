// The frame of the dashboard: navigation, the cluster's health, and the loops that keep the current page up to date.

import { ApiError, get, hasToken, setToken } from "./api.js";
import { addressOf, fill, h, here } from "./dom.js";
import { counted } from "./format.js";
import { events } from "./pages/events.js";
import { jobs } from "./pages/jobs.js";
import { keyMap } from "./pages/key_map.js";
import { overview } from "./pages/overview.js";
import { regions } from "./pages/regions.js";
import { settings } from "./pages/settings.js";
import { signIn } from "./pages/sign_in.js";
import { slow } from "./pages/slow.js";
import { stores } from "./pages/stores.js";
import { badge, icon, muted, notice, toneOf } from "./widgets.js";

/** @type {[name: string, title: string, build: (parameters: Record<string, string>) => Page, icon: string][]} */
const PAGES = [
  ["overview", "Overview", overview, "M1.5 8.5h3l2-5.5l3 10l2-4.5h3"],
  ["stores", "Stores", stores, "M2 2.5h12v4.5H2zM2 9h12v4.5H2zM4.6 4.75h.1M4.6 11.25h.1"],
  ["regions", "Regions", regions, "M8 2l6 3l-6 3l-6-3zM2 8l6 3l6-3M2 11l6 3l6-3"],
  ["key-map", "Key map", keyMap, "M2 2h12v12H2zM2 6h12M2 10h12M6 2v12M10 2v12"],
  ["slow", "Slow requests", slow, "M8 3.5a5.5 5.5 0 1 0 0 11a5.5 5.5 0 0 0 0-11M8 6.2V9l1.8 1.2M6.3 1.3h3.4"],
  ["jobs", "Jobs", jobs, "M2 5h12v8.5H2zM5.5 5V2.5h5V5M2 9h12"],
  ["events", "Events", events, "M5.5 3.5H14M5.5 8H14M5.5 12.5H14M2.2 3.5h.1M2.2 8h.1M2.2 12.5h.1"],
  ["settings", "Settings and backups", settings, "M2 4.5h12M2 11.5h12M5.5 2.3v4.4M10.5 9.3v4.4"],
];
const CLUSTER_EVERY_MS = 2000;

const slot = (/** @type {string} */ id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** Ends the loops of the current page. */
let leaving = new AbortController();
/** @type {Cluster | null} */
let lastCluster = null;
/** The last error of each loop. @type {Map<string, ApiError>} */
const failures = new Map();

/** @param {string} title @param {Child} content */
function showPage(title, content) {
  document.title = `${title} · NoKV`;
  fill(slot("title"), title);
  slot("page").replaceChildren(h("div", { class: "page" }, content));
}

function showFrame() {
  const [cluster, errors] = [lastCluster, [...failures.values()]];
  const messages = new Set(errors.map((error) => error.message));
  fill(slot("failure"), [...messages].map((message) => notice("bad", message)));
  const problems = cluster?.view?.problems;
  const health = failures.has("cluster") ? badge("bad", "Not connected")
    : !cluster ? null
    : cluster.is_static ? badge("neutral", "Static cluster")
    : problems === undefined ? badge("bad", "Placement unavailable")
    : problems.length ? badge(toneOf(problems), counted(problems.length, "problem")) : badge("good", "Healthy");
  fill(slot("summary"),
    cluster?.cluster_name ? h("strong", {}, cluster.cluster_name) : null,
    muted(cluster?.view && `Cluster ${cluster.view.cluster_id}`),
    health && h("a", { id: "health", href: addressOf("overview") }, health),
    hasToken() && h("button", { id: "sign-out", class: "button" }, "Sign out"));
  fill(slot("about"), cluster && `NoKV ${cluster.version} · served by store ${cluster.store_id}`);
}

/**
 * Runs a task again and again while the tab is visible, until the page is left.
 * @param {string} name @param {() => Promise<void>} task @param {number} everyMs @param {AbortSignal} left
 */
async function repeat(name, task, everyMs, left) {
  while (!left.aborted) {
    const error = await task().catch((error) => (error instanceof ApiError ? error : reportError(error)));
    if (left.aborted) return;
    if (error?.status === 401 || error?.status === 403) return askForToken(error);
    if (error) failures.set(name, error);
    else failures.delete(name);
    showFrame();
    await new Promise((resolve) => setTimeout(resolve, everyMs));
    if (document.hidden) {
      await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
    }
  }
}

/** @param {ApiError} denial */
function askForToken(denial) {
  leaving.abort();
  const isRejected = denial.status === 401 && hasToken();
  const reason = isRejected ? "This token is unknown, revoked or expired." : denial.status === 403 && denial.message;
  setToken(null);
  lastCluster = null;
  failures.clear();
  showFrame();
  showPage("Sign in", signIn(reason, open));
  slot("token").focus();
}

/** Shows the page that the address names. */
function open() {
  leaving.abort();
  leaving = new AbortController();
  failures.delete("page");
  const [name, title, build] = PAGES.find(([name]) => name === here().name) ?? PAGES[0];
  fill(slot("navigation"), PAGES.map(([other, text, , path]) =>
    h("a", { href: addressOf(other), "aria-current": other === name && "page" }, icon(path), text)));
  const [page, focused] = [build(here().parameters), document.activeElement?.id];
  showPage(title, page.content);
  if (lastCluster) page.show?.(lastCluster);
  const loadCluster = async () => {
    lastCluster = await get("cluster");
    page.show?.(lastCluster);
  };
  // The control that changed the address is built anew, perhaps only with the page's data.
  const refocus = () => {
    if (focused && document.activeElement === document.body) slot(focused)?.focus({ preventScroll: true });
  };
  let isFirst = true;
  const loadPage = async () => {
    await page.load?.();
    if (isFirst) refocus();
    isFirst = false;
  };
  refocus();
  repeat("cluster", loadCluster, CLUSTER_EVERY_MS, leaving.signal);
  repeat("page", loadPage, page.everyMs ?? 5000, leaving.signal);
}

slot("summary").addEventListener("click", ({ target }) => {
  if (target !== slot("sign-out")) return;
  setToken(null);
  location.reload();
});
addEventListener("hashchange", open);
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", open);
open();
