// The list of agents, and the form that calls one.

import { call } from "./api.js";
import { showCard } from "./cards.js";
import { byId, duration, html, show, spaced, tags } from "./dom.js";
import { matches } from "./filter.js";

const MAX_CHIPS = 12, MAX_PAGES = 100, MAX_RESULT_CHARS = 200_000;
const EXAMPLES = { string: "", integer: 0, number: 0, boolean: false, array: [], object: {} };
let chosen = { target: "", toolName: "", tools: [], requests: new AbortController() };
let pending = null; // aborts the call whose result is awaited
const drafts = new Map(); // the arguments that the user has typed, by `draftKey`

/** Shows the agents that pass the filter, and returns the names of their members. */
export function showAgents({ agents, members }, hasOffline) {
  const foundMembers = members.filter((each) => matches(each.status, each.region, each.transport));
  const foundNames = new Set(foundMembers.map((member) => member.name));
  const rows = new Map(agents.map((agent) => [agent, row(agent)]));
  const found = agents.filter((each) => foundNames.has(each.member) || matches(rows.get(each), ...each.capabilities));
  showCard("agents", found.map((agent) => rows.get(agent)), { known: agents.length, hasOffline });
  return new Set(found.map((agent) => agent.member));
}

function row({ member, name, kind, capabilities, failure }) {
  const chip = (tool) => html("button", { class: "chip", value: tool, "data-key": tool }, tool);
  const chips = capabilities.slice(0, MAX_CHIPS).map(chip);
  const more = capabilities.length - chips.length;
  if (more) chips.push(html("button", { class: "chip" }, `${more} more`));
  return html(
    "article",
    { "data-key": `${member}:${name}`, "data-kind": kind ?? "" },
    html("button", { class: "plain" }, html("small", {}, `${member}:`), html("b", {}, name)),
    ...tags(kind),
    html("div", {}, ...spaced(chips)),
    failure ? html("pre", { class: "failed" }, failure) : "",
  );
}

const selectedTool = () => chosen.tools[byId("tool").selectedIndex];
const draftKey = () => JSON.stringify([chosen.target, selectedTool()?.name]);

async function choose({ key: target, kind }, toolName) {
  // Another click on the agent itself stays with its tool, also while the first click is still loading.
  const wanted = toolName || (target === chosen.target ? chosen.toolName : "");
  chosen.requests.abort();
  const choice = (chosen = { target, toolName: wanted, tools: [], requests: new AbortController() });
  byId("target").textContent = target;
  byId("description").textContent = "Loading tools…";
  byId("call").hidden = true;
  clearResult();
  const focused = document.activeElement;
  try {
    if (kind === "mcp" || !kind) await readTools(choice);
  } catch (error) {
    if (choice === chosen) showResult(error.message, true);
  }
  if (choice !== chosen) return;
  byId("tool").replaceChildren(...choice.tools.map(({ name }) => new Option(name, name, false, name === wanted)));
  showForm();
  // The user may have gone on to something else while the tools were loading.
  if (document.activeElement !== focused) return;
  const field = !choice.tools.length ? "method" : toolName ? "arguments" : "tool";
  byId(field).focus({ preventScroll: true });
}

async function readTools({ target, tools, requests }) {
  let cursor;
  for (let pages = 0; pages < MAX_PAGES; pages++) {
    const page = await call(target, "tools/list", JSON.stringify({ cursor }), requests.signal);
    tools.push(...page.tools.filter((tool) => typeof tool?.name === "string"));
    cursor = page.nextCursor;
    if (!cursor) return;
  }
}

function showForm() {
  const tool = selectedTool();
  const properties = Object.entries(tool?.inputSchema?.properties ?? {});
  const required = properties.filter(([name]) => [tool.inputSchema.required].flat().includes(name));
  const example = required.map(([name, schema]) => [name, schema?.enum?.[0] ?? EXAMPLES[schema?.type] ?? null]);
  // The menu of tools cuts a long name off, and cannot wrap it.
  byId("target").textContent = tool ? `${chosen.target} · ${tool.name}` : chosen.target;
  byId("description").textContent = tool?.description ?? "";
  byId("arguments").value = drafts.get(draftKey()) ?? JSON.stringify(Object.fromEntries(example), null, 2);
  show(byId("parameters"), properties.map(parameter));
  byId("tool-field").hidden = !tool;
  byId("method-field").hidden = Boolean(tool);
  byId("call").hidden = false;
  byId("call").scrollIntoView({ block: "nearest" });
}

function parameter([name, schema]) {
  return html("li", {}, html("code", {}, name), " ", [schema?.type, schema?.description].filter(Boolean).join(" · "));
}

function send({ target, tools }, signal) {
  const text = byId("arguments").value.trim() || "{}";
  JSON.parse(text); // its error says where the mistake is
  if (!tools.length) return call(target, byId("method").value, text, signal);
  const params = `{"name": ${JSON.stringify(byId("tool").value)}, "arguments": ${text}}`;
  return call(target, "tools/call", params, signal);
}

/** Returns text content as it reads, followed by the result's other fields, such as `structuredContent`. */
function textOf(result) {
  const blocks = Array.isArray(result?.content) ? result.content : [];
  const isText = blocks.length && blocks.every((block) => block?.type === "text");
  if (!isText) return JSON.stringify(result, null, 2);
  const text = blocks.map((block) => block.text).join("\n");
  const others = Object.entries(result)
    .filter(([name, value]) => name !== "content" && name !== "isError" && value !== null)
    .map(([name, value]) => `${name}: ${JSON.stringify(value, null, 2)}`);
  return [text, ...others].filter(Boolean).join("\n\n");
}

function showOutcome(text, hasFailed, began) {
  const took = duration((performance.now() - began) / 1000);
  const ifEmpty = hasFailed ? "The call failed without an error message." : "The result is empty.";
  showResult(text.trim() ? text : ifEmpty, hasFailed, hasFailed ? `Failed after ${took}` : took);
}

function showResult(text, hasFailed = false, took = "") {
  const isLong = text.length > MAX_RESULT_CHARS;
  byId("result").textContent = isLong ? `${text.slice(0, MAX_RESULT_CHARS)}… (truncated)` : text;
  byId("result").classList.toggle("failed", hasFailed);
  byId("took").textContent = took;
  if (text) byId("result").scrollIntoView({ block: "nearest" });
}

/** A disabled button would lose the focus, so this one only looks disabled. */
function setPending(attempt) {
  pending = attempt;
  byId("send").setAttribute("aria-disabled", Boolean(attempt));
}

function clearResult() {
  pending?.abort();
  setPending(null);
  showResult("");
}

byId("agents").addEventListener("click", (event) => {
  const button = event.target.closest("button");
  if (button) choose(button.closest("article").dataset, button.value);
});
byId("arguments").addEventListener("input", () => drafts.set(draftKey(), byId("arguments").value));
byId("tool").addEventListener("change", () => {
  chosen.toolName = byId("tool").value;
  clearResult();
  showForm();
});
byId("call").addEventListener("submit", async (event) => {
  event.preventDefault();
  if (pending) return;
  const attempt = new AbortController(), began = performance.now();
  setPending(attempt);
  showResult("", false, "Waiting…");
  try {
    const result = await send(chosen, attempt.signal);
    if (attempt === pending) showOutcome(textOf(result), result?.isError === true, began);
  } catch (error) {
    if (attempt === pending) showOutcome(error.message, true, began);
  }
  if (attempt === pending) setPending(null);
});
