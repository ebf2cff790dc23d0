// Fills a card that has a list, and says what the list leaves out. A card says "none" only if that is certain.

import { byId, html, show } from "./dom.js";
import { isFiltering } from "./filter.js";

const MAX_NAMES = 3;
// By the reasons of overview.py.
const GAP_TEXTS = {
  store_failing: (names) => `The job store is unavailable at ${names}. The cause is in the log there.`,
  no_response: (names) => `No response from ${names}.`,
  not_asked: (names) => `The mesh is too large to ask every member. Not included: ${names}.`,
  truncated: (names) => `Only the first rows from ${names} are listed.`,
  store_unread: (names) => `Waiting for the job store at ${names}…`,
  loading: (names) => `Waiting for ${names}…`,
};

/**
 * Shows `rows`, which are those of `known` rows that match the filter.
 *
 * `gaps` has the names of the live members whose rows may be missing, by reason. `hasOffline` says whether some member
 * is offline, and may have rows too. `count` replaces the number of rows in the heading. `unsearched` describes the
 * rows that exist beyond the known ones.
 */
export function showCard(id, rows, { known, gaps = {}, hasOffline = false, count, unsearched }) {
  const hidden = known - rows.length;
  const notes = Object.keys(GAP_TEXTS).filter((each) => gaps[each]).map((each) => GAP_TEXTS[each](listOf(gaps[each])));
  const hasGaps = notes.length > 0;
  const empty = hasGaps ? "unknown" : hasOffline ? "0 on live members" : "none";
  count ??= !known ? empty : hidden ? `${rows.length} of ${known}` : `${known} listed`;
  if (hidden) notes.push(`The filter hides ${hidden} of ${known}.`);
  if (isFiltering() && (unsearched || hasGaps)) notes.push(`Not searched: ${unsearched ?? "the missing rows"}.`);
  show(byId(`${id}-notes`), notes.map((text) => html("p", { class: "note status degraded" }, text)));
  show(byId(id), rows);
  // Many browsers hide the scroll bar.
  const box = byId(id).closest(".scroll");
  byId(`${id}-count`).textContent = count + (box.scrollHeight > box.clientHeight ? ", scroll for more" : "");
}

function listOf(names) {
  const more = names.length - MAX_NAMES;
  return names.slice(0, MAX_NAMES).join(", ") + (more > 0 ? ` and ${more} more` : "");
}
