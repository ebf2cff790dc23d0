// The tables of jobs and of spaces.

import { byId, html, show } from "./dom.js";

const STATUSES = ["running", "failed", "waiting", "cancelled", "done"];

export function showJobs(jobs) {
  const sorted = STATUSES.flatMap((status) => jobs.filter((job) => job.status === status));
  showRows("jobs", sorted.map((job) => [
    html("b", {}, job.task),
    html("code", { title: job.id }, job.id.length > 14 ? `…${job.id.slice(-13)}` : job.id),
    html("span", { class: `status ${job.status}` }, job.status),
    job.worker ? `${job.member} → ${job.worker}` : job.member,
    job.status === "running" ? html("progress", { max: 100, value: job.percent }) : "",
  ]));
}

/** Several members report one space, and the first report counts. */
export function showSpaces(spaces) {
  const first = (space) => spaces.find((each) => each.name === space.name && each.is_private === space.is_private);
  showRows("spaces", spaces.filter((space) => first(space).member === space.member).map((space) => [
    html("b", {}, space.name, space.is_private ? html("span", { class: "tag" }, "private") : ""),
    space.copies,
    size(space.state_bytes),
    size(space.event_bytes),
  ]));
}

function showRows(id, rows) {
  byId(`${id}-count`).textContent = rows.length ? `${rows.length} shown` : "none";
  show(byId(id), rows.map((cells) => html("tr", {}, ...cells.map((cell) => html("td", {}, cell)))));
}

function size(bytes) {
  return bytes < 1e6 ? `${(bytes / 1e3).toFixed(1)} kB` : `${(bytes / 1e6).toFixed(1)} MB`;
}
