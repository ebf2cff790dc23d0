// Decides which rows pass the filter. It reads the rows themselves, so that it finds whatever they show.

import { byId } from "./dom.js";

// A formatted time can contain a space that no keyboard has.
const normalize = (text) => text.replace(/\s+/g, " ").trim().toLowerCase();
const wanted = () => normalize(byId("filter").value);

export const isFiltering = () => wanted() !== "";

/** Whether one of these rows or strings contains the filter's text. */
export function matches(...candidates) {
  const text = wanted();
  return !text || candidates.some((each) => each && normalize(textOf(each)).includes(text));
}

/** Unlike `textContent`, this keeps neighbours apart, so that "plan-1" with 2 replicas is not found as "plan-12". */
function textOf(candidate) {
  if (typeof candidate === "string") return candidate;
  const isOneLabel = candidate instanceof Text || candidate instanceof HTMLButtonElement; // such as "server:time"
  return isOneLabel ? candidate.textContent : [...candidate.childNodes].map(textOf).join(" ");
}
