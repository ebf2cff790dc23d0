// The lists of jobs and schedules, and the table of spaces.

import { byId, html, item, moment, show } from "./dom.js";

const STATUSES = ["failed", "running", "waiting", "cancelled", "done"];

export function showJobs(jobs, totals) {
  const sorted = STATUSES.flatMap((status) => jobs.filter((job) => job.status === status));
  showRows("jobs", sorted.map((job) => item(
    [
      html("b", {}, job.task),
      job.status === "running" ? html("progress", { max: 100, value: job.percent }) : "",
      html("span", { class: `status ${job.status}` }, job.status),
    ],
    [html("code", {}, job.id), [job.member, job.worker].filter(Boolean).join(" → ")],
    ["submitted", "started", "ended"].map((step) => job[`${step}_at`] && `${step} ${moment(job[`${step}_at`])}`),
    [job.cause && html("span", { class: job.status }, job.status === "waiting" ? `Waiting: ${job.cause}` : job.cause)],
  )), jobCount(jobs.length, totals));
}

/** The totals are lower bounds while a member that has jobs has not reported its own. */
function jobCount(listed, { total, failed, is_complete }) {
  if (!total && is_complete) return "none";
  const bound = is_complete ? "" : "at least ";
  return `${listed} of ${bound}${total}` + (failed ? `, ${bound}${failed} failed` : "");
}

/** Members that declare the same schedule share one item. */
export function showSchedules(schedules) {
  const groups = new Map();
  for (const schedule of schedules) {
    const key = JSON.stringify([schedule.id, schedule.task, schedule.timing]);
    groups.set(key, [...(groups.get(key) ?? []), schedule]);
  }
  showRows("schedules", [...groups.keys()].sort().map((key) => scheduleItem(groups.get(key))));
}

function scheduleItem(reports) {
  const { id, task, timing } = reports[0];
  const members = new Set(reports.map((report) => report.member));
  const lastRun = Math.max(...reports.map((report) => report.last_run ?? 0));
  const nextRun = Math.max(...reports.map((report) => report.next_run ?? 0));
  const problem = (flag, text) =>
    reports.some((each) => each[flag]) && html("span", { class: "status degraded" }, text);
  return item(
    [html("b", {}, id)],
    [problem("is_failing", "last run failed"), problem("is_skipping", "skipping runs")],
    [task, html("code", {}, timing), [...members].sort().join(", ")],
    [
      lastRun ? `last run ${moment(lastRun)}` : "no runs yet",
      nextRun ? `next run ${moment(nextRun)}` : "waiting for the job store",
    ],
  );
}

/** Several members report one space, and the first report counts. */
export function showSpaces(spaces) {
  const first = (space) => spaces.find((each) => each.name === space.name && each.is_private === space.is_private);
  showRows("spaces", spaces.filter((space) => first(space).member === space.member).map((space) => row([
    html("b", {}, space.name, space.is_private ? html("span", { class: "tag" }, "private") : ""),
    space.copies,
    size(space.state_bytes),
    size(space.event_bytes),
  ])));
}

const row = (cells) => html("tr", {}, ...cells.map((cell) => html("td", {}, cell)));

/** Many browsers hide the scroll bar, so the count says when some of the rows are out of view. */
function showRows(id, rows, count = rows.length ? `${rows.length} listed` : "none") {
  show(byId(id), rows);
  const box = byId(id).closest(".scroll");
  const hint = box.scrollHeight > box.clientHeight ? ", scroll for more" : "";
  byId(`${id}-count`).textContent = count + hint;
}

function size(bytes) {
  return bytes < 1e6 ? `${(bytes / 1e3).toFixed(1)} kB` : `${(bytes / 1e6).toFixed(1)} MB`;
}
