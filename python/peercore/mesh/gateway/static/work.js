// The lists of jobs and schedules, and the table of spaces.

import { showCard } from "./cards.js";
import { html, item, moment, tags } from "./dom.js";
import { isFiltering, matches } from "./filter.js";

const STATUSES = ["failed", "running", "waiting", "cancelled", "done"];

export function showJobs({ jobs, job_totals: totals, gaps }, hasOffline) {
  const sorted = STATUSES.flatMap((status) => jobs.filter((job) => job.status === status));
  const rows = sorted.map(jobItem).filter((row) => matches(row));
  const count = totals.total ? jobCount(rows.length, jobs.length, totals) : undefined;
  const unsearched = unlistedJobs(jobs.length, totals);
  showCard("jobs", rows, { known: jobs.length, gaps: gaps.jobs, hasOffline, count, unsearched });
}

function jobItem(job) {
  return item(
    `${job.member}:${job.id}`,
    [
      html("b", {}, job.task),
      job.status === "running" ? html("progress", { max: 100, value: job.percent }) : "",
      html("span", { class: `status ${job.status}` }, job.status),
    ],
    [html("code", {}, job.id), [job.member, job.worker].filter(Boolean).join(" → ")],
    ["submitted", "started", "ended"].map((step) => job[`${step}_at`] && `${step} ${moment(job[`${step}_at`])}`),
    [job.cause && html("span", { class: job.status }, job.status === "waiting" ? `Waiting: ${job.cause}` : job.cause)],
  );
}

/** The totals are lower bounds while a member that has jobs has not reported its own. */
const atLeast = (number, totals) => (totals.is_complete ? `${number}` : `at least ${number}`);

/** Matches are counted against the jobs that were searched. "0 of" the total would deny that a stored job exists. */
function jobCount(shown, known, totals) {
  if (isFiltering()) return `${shown} of ${known} searched`;
  const failed = totals.failed ? `, ${atLeast(totals.failed, totals)} failed` : "";
  return `${shown} of ${atLeast(totals.total, totals)}${failed}`;
}

function unlistedJobs(known, totals) {
  const unlisted = totals.total - known;
  if (!unlisted) return undefined;
  const jobs = `${atLeast(unlisted, totals)} more stored ${unlisted === 1 ? "job" : "jobs"}`;
  return `${jobs}. Look up an id with “peercore mesh jobs show” on its submitter`;
}

/** Members that declare the same schedule share one item. */
export function showSchedules({ schedules, gaps }, hasOffline) {
  const groups = Map.groupBy(schedules, (each) => JSON.stringify([each.id, each.task, each.timing]));
  const rows = [...groups.keys()].sort().map((key) => scheduleItem(key, groups.get(key))).filter((row) => matches(row));
  showCard("schedules", rows, { known: groups.size, gaps: gaps.schedules, hasOffline });
}

function scheduleItem(key, reports) {
  const { id, task, timing } = reports[0];
  const members = new Set(reports.map((report) => report.member));
  const lastRun = Math.max(...reports.map((report) => report.last_run ?? 0));
  const nextRun = Math.max(...reports.map((report) => report.next_run ?? 0));
  const problem = (flag, text) =>
    reports.some((each) => each[flag]) && html("span", { class: "status degraded" }, text);
  return item(
    key,
    [html("b", {}, id)],
    [problem("is_failing", "last run failed"), problem("is_skipping", "skipping runs")],
    [task, html("code", {}, timing), [...members].sort().join(", ")],
    nextRun
      ? [lastRun ? `last run ${moment(lastRun)}` : "no runs yet", `next run ${moment(nextRun)}`]
      : ["waiting for the job store"],
  );
}

/** Several members report one space, and the first report counts. */
export function showSpaces({ spaces, gaps }, hasOffline) {
  const groups = [...Map.groupBy(spaces, (each) => JSON.stringify([each.name, each.is_private])).values()];
  // One member can hold several private spaces of the same name.
  const ofFirstMember = (reports) => reports.filter((each) => each.member === reports[0].member);
  const rows = groups.flatMap((reports) => {
    const holders = reports.map((each) => each.member);
    return ofFirstMember(reports).map(spaceRow).filter((row) => matches(row, ...holders));
  });
  const known = groups.flatMap(ofFirstMember).length;
  showCard("spaces", rows, { known, gaps: gaps.spaces, hasOffline });
}

function spaceRow(space) {
  const name = html("b", {}, space.name, ...tags(space.is_private && "private"));
  const cells = [name, space.copies, size(space.state_bytes), size(space.event_bytes)];
  return html("tr", { "data-key": space.name }, ...cells.map((cell) => html("td", {}, cell)));
}

function size(bytes) {
  return bytes < 1e6 ? `${(bytes / 1e3).toFixed(1)} kB` : `${(bytes / 1e6).toFixed(1)} MB`;
}
