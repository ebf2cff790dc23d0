// Plots how fast this member's counters grow.

import { byId, html, show, svg } from "./dom.js";

const MIN_SPAN_S = 20, MAX_SPAN_S = 300;
const PLOTS = {
  Calls: { outgoing: "made", incoming: "served" },
  Errors: { outgoing: "made_failed", incoming: "served_failed" },
  Bytes: { sent: "sent", received: "received" },
};
// To the mesh, a tool's error is a result like any other.
const NOTES = { Errors: "Excludes errors that tools return (isError)." };
const number = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 }).format;
let samples = [];

export function addSample({ time, counters }) {
  samples = [...samples.filter((each) => each.time < time && each.time >= time - MAX_SPAN_S), { time, counters }];
  show(byId("plots"), Object.entries(PLOTS).map(([title, lines]) => plot(title, lines, time)));
}

function ratesOf(counter) {
  return samples.slice(1).map(({ time, counters }, index) => {
    const before = samples[index];
    const growth = Math.max(counters[counter] - before.counters[counter], 0); // a restart resets the counters
    return { time, rate: growth / (time - before.time) };
  });
}

function plot(title, lines, now) {
  const series = Object.values(lines).map(ratesOf);
  const peak = Math.max(0, ...series.flat().map((each) => each.rate));
  const span = Math.max(now - (samples[1]?.time ?? now), MIN_SPAN_S);
  const point = ({ time, rate }) => [100 - (100 * (now - time)) / span, 98 - (94 * rate) / (peak || 1)];
  const latest = (rates) => (rates.length ? number(rates.at(-1).rate) : "–");
  const legend = Object.keys(lines).map((label, n) =>
    html("span", { class: `status series-${n}` }, html("b", {}, latest(series[n])), ` ${label}`),
  );
  const curves = series.map((rates, n) => (rates.length ? curve(rates.map(point), n) : ""));
  return html(
    "section",
    { class: `card ${title.toLowerCase()}` },
    html("h2", {}, `${title} per second`, html("small", {}, ...legend)),
    svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": true }, ...curves),
    html("small", {}, samples.length > 1 ? `Peak ${number(peak)} in the last ${Math.round(span)} s` : "Measuring…"),
    html("p", { class: "note" }, NOTES[title] ?? ""),
  );
}

function curve(points, n) {
  const area = svg("polygon", { points: [[points[0][0], 100], ...points, [100, 100]].join(" ") });
  return svg("g", { class: `series-${n}` }, area, svg("polyline", { points: points.join(" ") }));
}
