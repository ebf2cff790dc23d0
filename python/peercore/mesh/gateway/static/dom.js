// Builds the document from nodes, never from markup, so that what other members say stays text.

export const byId = (id) => document.getElementById(id);
export const html = (tag, ...rest) => fill(document.createElement(tag), ...rest);
export const svg = (tag, ...rest) => fill(document.createElementNS("http://www.w3.org/2000/svg", tag), ...rest);

function fill(element, attributes = {}, ...children) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

/** Puts a space before each node. A margin alone would join their words in text that is copied into the filter. */
export const spaced = (nodes) => nodes.flatMap((node) => [" ", node]);
export const tags = (...labels) => spaced(labels.filter(Boolean).map((each) => html("span", { class: "tag" }, each)));

/** Returns an item of a list: a heading, and lines of facts. Unlike a table's row, it wraps on a narrow screen. */
export function item(key, heading, ...lines) {
  const line = (facts) => html("p", { class: "facts" }, ...facts.filter(Boolean).map((each) => html("span", {}, each)));
  return html("article", { "data-key": key }, html("div", { class: "heading" }, ...heading), ...lines.map(line));
}

/**
 * Gives a parent these children. It updates the nodes that are there, so that they keep their focus, selection and
 * tooltip. An element with a `data-key` remains the same node wherever it moves in its list.
 */
export function show(parent, children) {
  const focused = parent.contains(document.activeElement) && document.activeElement;
  updateChildren(parent, children);
  // A node also loses the focus by being moved. If it is gone, the keyboard continues from its list.
  if (focused && focused !== document.activeElement) {
    (focused.isConnected ? focused : parent).focus({ preventScroll: true });
  }
}

const identityOf = (node) => `${node.nodeName} ${node.dataset?.key ?? ""}`;

function updateChildren(parent, children) {
  const unused = Map.groupBy(parent.childNodes, identityOf);
  const nodes = children.map((child) => {
    const old = unused.get(identityOf(child))?.shift();
    if (old && !old.isEqualNode(child)) update(old, child);
    return old ?? child;
  });
  for (const node of [...unused.values()].flat()) node.remove();
  let next = parent.firstChild;
  for (const node of nodes) {
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
  }
}

function update(node, model) {
  if (node instanceof Text) {
    node.data = model.data;
    return;
  }
  for (const name of node.getAttributeNames()) if (!model.hasAttribute(name)) node.removeAttribute(name);
  for (const { name, value } of model.attributes) node.setAttribute(name, value);
  updateChildren(node, [...model.childNodes]);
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
