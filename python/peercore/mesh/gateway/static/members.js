// The members as a list, and as a picture: this one in the middle, and the others around it by region.

import { showCard } from "./cards.js";
import { byId, duration, html, item, moment, show, svg, tags } from "./dom.js";
import { matches } from "./filter.js";
import { shorten } from "./labels.js";

const STATUSES = ["alive", "suspect", "dead", "left"];
const LIST_ORDER = ["degraded", "dead", "suspect", "alive", "left"]; // the end of a long list is out of view
const RADIUS_X = 235, RADIUS_Y = 140, EDGE_X = 300, HALF_LETTER = 6.5;
const MAX_ADDRESSES = 8, MAX_LABELS = 14, MEMBERS_PER_RING = 50, MAX_RINGS = 6;
const STUCK_LABELS = {
  mail_stuck: (count) => `messages retrying for over a minute: ${count}`,
  mail_dead_letters_full: () => "dead letter store is full",
  mail_dead_letters_damaged: () => "dead letter store is damaged",
  tasks_schedules_failing: (count) => `schedules whose last run failed: ${count}`,
  tasks_schedules_skipping: (count) => `schedules skipping runs: ${count}`,
  tasks_hung: (count) => `tasks running past their timeout: ${count}`,
};

const isDegraded = (member) => Object.keys(member.stuck).length > 0;
const rank = (member) => LIST_ORDER.indexOf(isDegraded(member) ? "degraded" : member.status);

/** Lists the members that pass the filter or are named in `hosts`. The others are faded in the picture. */
export function showMembers({ name, members }, hosts) {
  const counts = STATUSES.map((status) => [status, members.filter((each) => each.status === status).length]);
  counts.push(["degraded", members.filter(isDegraded).length]);
  show(byId("statuses"), counts.filter(([, n]) => n).map(([status, n]) => statusOf(status, `${n} ${status}`)));
  const rows = new Map(members.map((each) => [each, row(each, name)]));
  const listed = members.filter((each) => hosts.has(each.name) || matches(rows.get(each), ...each.addresses));
  listed.sort((a, b) => rank(a) - rank(b));
  showCard("members", listed.map((each) => rows.get(each)), { known: members.length });
  byId("link-count").textContent = `Connected peers: ${members.filter((each) => each.transport).length}`;
  show(byId("picture"), picture(members, name, new Set(listed.map((each) => each.name))));
}

const statusOf = (status, text) => html("span", { class: `status ${status}` }, text);
/** Returns how far to move a name at `x`, so that it stays in the picture also in the large type of a phone. */
const inward = (x, text) => -Math.sign(x) * Math.max(0, Math.abs(x) + text.length * HALF_LETTER - EDGE_X);
const linkText = (member) => `${member.transport} · ${duration(member.rtt)}`;

function row(member, ownName) {
  const roles = [member.name === ownName && "local", member.is_admin && "admin", member.is_hub && "hub"];
  const seen = member.last_seen ? `last seen ${moment(member.last_seen)}` : "not seen since this member started";
  const facts = [
    member.region,
    member.transport && linkText(member),
    member.version && `version ${member.version}`,
    member.status === "alive" ? "seen just now" : seen,
    member.dead_letters > 0 && statusOf("failed", `dead letters: ${member.dead_letters}`),
  ];
  const name = html("span", { title: member.peer_id }, html("b", {}, member.name), ...tags(...roles));
  const addresses = member.addresses.slice(0, MAX_ADDRESSES).map((each) => html("code", {}, each));
  if (member.addresses.length > MAX_ADDRESSES) addresses.push(`${member.addresses.length - MAX_ADDRESSES} more`);
  const statuses = [...(isDegraded(member) ? ["degraded"] : []), member.status].map((each) => statusOf(each, each));
  const stuck = Object.entries(member.stuck).map(([kind, count]) => statusOf("degraded", STUCK_LABELS[kind](count)));
  return item(member.peer_id, [name, ...statuses], stuck, facts, addresses);
}

function picture(members, ownName, names) {
  const isCrowded = members.length > MAX_LABELS;
  const { places, regions } = layOut(members.filter((each) => each.name !== ownName), isCrowded);
  const own = members.filter((each) => each.name === ownName).map((member) => ({ member, x: 0, y: 0 }));
  const labelled = names.size <= MAX_LABELS ? [...names] : [];
  const regionNames = [...new Set(members.map((each) => each.region ?? ""))];
  const labelOf = ({ name, region }) => ({
    name: shorten(name, [ownName, ...labelled]),
    region: shorten(region ?? "", regionNames),
  });
  const looks = ({ member }) => ({
    fade: names.has(member.name) ? "" : "faded",
    label: labelled.includes(member.name) ? labelOf(member) : null,
    radius: isCrowded ? 5 : 10,
  });
  return [
    ...(isCrowded && regions.length <= MAX_LABELS ? regions.map((each) => regionLabel(each, regionNames)) : []),
    ...places.filter((place) => place.member.transport).map((place) => link(place, looks(place))),
    ...places.map((place) => dot(place, looks(place))),
    ...own.map((place) => dot(place, { fade: "own", label: labelOf(place.member), radius: 14 })),
  ];
}

/** Gives each region a sector. The order is by name, so that nobody moves when a status changes. */
function layOut(members, hasGaps) {
  const rings = Math.min(Math.ceil(members.length / MEMBERS_PER_RING), MAX_RINGS);
  const names = [...new Set(members.map((each) => each.region))].sort();
  const groups = names.map((name) => members.filter((each) => each.region === name));
  const gap = hasGaps && names.length > 1 && names.length <= MAX_LABELS ? 1 : 0;
  const spokes = groups.reduce((sum, group) => sum + Math.ceil(group.length / rings) + gap, 0);
  const point = (spoke, scale) => {
    const angle = (2 * Math.PI * spoke) / spokes;
    return { x: -RADIUS_X * scale * Math.cos(angle), y: -RADIUS_Y * scale * Math.sin(angle) };
  };
  const places = [], regions = [];
  let first = 0;
  for (const group of groups) {
    const width = Math.ceil(group.length / rings);
    group.forEach((member, n) => places.push({ member, ...point(first + Math.floor(n / rings), 1 - (n % rings) / 9) }));
    regions.push({ name: group[0].region ?? "", ...point(first + (width - 1) / 2, 1.2) });
    first += width + gap;
  }
  return { places, regions };
}

function regionLabel({ name, x, y }, regionNames) {
  const text = shorten(name, regionNames);
  return svg("text", { x: x + inward(x, text), y, class: "name" }, text);
}

function link({ member, x, y }, { fade, label }) {
  const text = label ? svg("text", { x: x * 0.6, y: y * 0.6 }, linkText(member)) : "";
  return svg("g", { class: fade }, svg("line", { x2: x, y2: y }), text);
}

function dot({ member, x, y }, { fade, label, radius }) {
  const facts = [member.name, member.status, member.region, member.transport && linkText(member)];
  const top = y < -1 ? -radius - 26 : radius + 14;
  const texts = label && [
    svg("text", { x: inward(x, label.name), y: top, class: "name" }, label.name),
    svg("text", { y: top + 13 }, label.region),
  ];
  return svg(
    "g",
    { class: `${member.status} ${fade}`, transform: `translate(${x} ${y})`, "data-name": member.name },
    svg("title", {}, facts.filter(Boolean).join("\n")),
    svg("circle", { r: radius, "stroke-width": radius * 0.8 }),
    ...(texts ?? []),
  );
}
