// The lists of jobs and schedules, and the table of spaces. `matches` says whether one of some texts passes the filter.

import { showCard } from "./cards.js";
import { html, item, moment } from "./dom.js";

const STATUSES = ["failed", "running", "waiting", "cancelled", "done"];

export function showJobs({ jobs, job_totals: totals, gaps }, matches, hasOffline) {
  const found = jobs.filter((job) => matches(job.id, job.task, job.status, job.member, job.worker, job.cause));
  const rows = STATUSES.flatMap((status) => found.filter((job) => job.status === status)).map(jobItem);
  const count = totals.total ? jobCount(rows.length, totals) : undefined;
  showCard("jobs", rows, { known: jobs.length, gaps: gaps.jobs, hasOffline, count });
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
function jobCount(listed, { total, failed, is_complete }) {
  const bound = is_complete ? "" : "at least ";
  return `${listed} of ${bound}${total}` + (failed ? `, ${bound}${failed} failed` : "");
}

/** Members that declare the same schedule share one item. */
export function showSchedules({ schedules, gaps }, matches, hasOffline) {
  const groups = Map.groupBy(schedules, (each) => JSON.stringify([each.id, each.task, each.timing]));
  const isFound = (key) => groups.get(key).some((each) => matches(each.id, each.task, each.member));
  const rows = [...groups.keys()].filter(isFound).sort().map((key) => scheduleItem(key, groups.get(key)));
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
export function showSpaces({ spaces, gaps }, matches, hasOffline) {
  const groups = [...Map.groupBy(spaces, (each) => JSON.stringify([each.name, each.is_private])).values()];
  // One member can hold several private spaces of the same name.
  const ofFirstMember = (reports) => reports.filter((each) => each.member === reports[0].member);
  const found = groups.filter((reports) => reports.some((each) => matches(each.name, each.member)));
  const known = groups.flatMap(ofFirstMember).length;
  showCard("spaces", found.flatMap(ofFirstMember).map(spaceRow), { known, gaps: gaps.spaces, hasOffline });
}

function spaceRow(space) {
  const name = html("b", {}, space.name, space.is_private ? html("span", { class: "tag" }, "private") : "");
  const cells = [name, space.copies, size(space.state_bytes), size(space.event_bytes)];
  return html("tr", { "data-key": space.name }, ...cells.map((cell) => html("td", {}, cell)));
}

function size(bytes) {
  return bytes < 1e6 ? `${(bytes / 1e3).toFixed(1)} kB` : `${(bytes / 1e6).toFixed(1)} MB`;
}
