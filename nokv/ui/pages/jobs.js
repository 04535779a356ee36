// Jobs: long operations with their owners and errors, below the problems that they cause.

import { get } from "../api.js";
import { fill, h } from "../dom.js";
import { dateTime, sentence } from "../format.js";
import { badge, empty, muted, problemNotice, table } from "../widgets.js";

const CHECKS = ["backups", "jobs", "log-backup", "recovery", "replication", "restore"];
/** @type {Record<string, import("../widgets.js").Tone>} */
const TONES = { running: "good", paused: "warning", cancelling: "warning", failed: "bad" };

/** @returns {Page} */
export function jobs() {
  const [health, listed] = [h("div"), h("section", { class: "card" })];
  return {
    content: [health, listed],
    async load() {
      const { jobs } = await get("jobs");
      fill(listed, jobs.length ? jobTable(jobs) : empty("No jobs",
        "Backups, restores, replication and index builds are listed here."));
    },
    show({ view }) {
      const problems = view?.problems.filter((problem) => CHECKS.includes(problem.check)) ?? [];
      fill(health, problems.length > 0 && problemNotice("Jobs have", problems));
    },
  };
}

/** @param {Job} job */
const state = ({ state, error }) =>
  (state === "running" && error ? badge("warning", "Retrying") : badge(TONES[state] ?? "neutral", sentence(state)));

/** @param {Job} job */
const details = ({ subject, progress, error }) => [
  h("div", {}, subject), progress && h("div", {}, muted(progress)),
  error && h("div", {}, h("strong", {}, "Error: "), error),
];

/** @param {Job[]} jobs */
const jobTable = (jobs) => table("Jobs", jobs, [
  ["Job", (it) => it.id],
  ["Kind", (it) => it.kind],
  ["State", state],
  ["Details", details, "text"],
  ["Owner", (it) => it.owner ?? muted("–"), "wrap"],
  ["Started", (it) => muted(dateTime(it.started_ms))],
]);
