// Builds the document from nodes, never from markup, so that what other members say stays text.

export const byId = (id) => document.getElementById(id);
export const html = (tag, ...rest) => fill(document.createElement(tag), ...rest);
export const svg = (tag, ...rest) => fill(document.createElementNS("http://www.w3.org/2000/svg", tag), ...rest);

function fill(element, attributes = {}, ...children) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

/** Returns an item of a list: a heading, and lines of facts. Unlike a table's row, it wraps on a narrow screen. */
export function item(heading, ...lines) {
  const line = (facts) => html("p", { class: "facts" }, ...facts.filter(Boolean).map((each) => html("span", {}, each)));
  return html("article", {}, html("div", { class: "heading" }, ...heading), ...lines.map(line));
}

const hasNoText = (element) => element.children.length === element.childNodes.length;
const areAlike = (one, other) => hasNoText(one) && hasNoText(other) && one.cloneNode().isEqualNode(other.cloneNode());

/** Gives a parent these children. What has not changed stays, and keeps its focus, selection and tooltip. */
export function show(parent, children) {
  children.forEach((child, index) => {
    const old = parent.children[index];
    if (!old) parent.append(child);
    else if (areAlike(old, child)) show(old, [...child.children]);
    else if (!old.isEqualNode(child)) old.replaceWith(child);
  });
  while (parent.children.length > children.length) parent.lastElementChild.remove();
}

/** Returns a Unix time as a time of day, with the date unless it is today's. */
export function moment(seconds) {
  const date = new Date(seconds * 1000);
  return date.toDateString() === new Date().toDateString() ? date.toLocaleTimeString() : date.toLocaleString();
}

export function duration(seconds) {
  if (seconds === null) return "–";
  return seconds < 1 ? `${Number((seconds * 1000).toPrecision(2))} ms` : `${seconds.toFixed(1)} s`;
}
