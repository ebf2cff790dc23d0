// Reads the mesh's state every second while the tab is visible, and shows it.

import { showAgents } from "./agents.js";
import { SignedOut, Unreachable, isSigningIn, readState, signIn, takeTokenFromLink } from "./api.js";
import { byId, moment } from "./dom.js";
import { showHostEntry } from "./host.js";
import { showMembers } from "./members.js";
import { addSample } from "./plots.js";
import { showJobs, showSchedules, showSpaces } from "./work.js";

const INTERVAL_MS = 1000;
const main = document.querySelector("main");
let state = null;
let failingSince = null; // in Unix time

function render() {
  if (!state) return;
  document.title = `${state.name} · peercore`;
  byId("own").textContent = state.name;
  const hasOffline = state.members.some((each) => each.status === "dead" || each.status === "left");
  const hosts = showAgents(state, hasOffline);
  showMembers(state, hosts);
  showJobs(state, hasOffline);
  showSchedules(state, hasOffline);
  showSpaces(state, hasOffline);
}

/** Leaves an equal text alone, because a screen reader would announce it again. */
function say(id, text) {
  if (byId(id).textContent !== text) byId(id).textContent = text;
}

function showConnection(status, text, outage = "") {
  if (!outage) failingSince = null;
  byId("connection").className = `status ${status}`;
  say("connection", text);
  say("outage", outage);
  main.classList.toggle("faded", status !== "alive");
  main.hidden = byId("filter").hidden = !state;
}

function showOutage(error) {
  failingSince ??= Date.now() / 1000;
  const what = error instanceof Unreachable ? "has been unreachable" : `has been failing (${error.message})`;
  showConnection("dead", "Reconnecting", `The gateway ${what} since ${moment(failingSince)}. Retrying…`);
}

async function refresh() {
  try {
    state = await readState();
  } catch (error) {
    if (!(error instanceof SignedOut)) return showOutage(error);
    state = null;
    byId("sign-in").hidden = false;
    say("rejection", error.message);
    return showConnection("left", "Signed out");
  }
  byId("sign-in").hidden = true;
  showConnection("alive", "Live");
  addSample(state);
  render();
}

async function keepRefreshing() {
  try {
    if (!document.hidden && (byId("sign-in").hidden || isSigningIn())) await refresh();
  } finally {
    setTimeout(keepRefreshing, INTERVAL_MS);
  }
}

byId("filter").addEventListener("input", render);
byId("picture").addEventListener("click", (event) => {
  byId("filter").value = event.target.closest("[data-name]")?.dataset.name ?? "";
  render();
});
byId("sign-in").addEventListener("submit", (event) => {
  event.preventDefault();
  signIn(byId("token").value.trim());
  event.target.reset();
  say("rejection", "");
  refresh();
});
addEventListener("hashchange", () => {
  takeTokenFromLink();
  refresh();
});
takeTokenFromLink();
showHostEntry();
keepRefreshing();
