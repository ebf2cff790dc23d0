// The entry for an MCP host's file. The screen shows no token, and the clipboard gets it.

import { token } from "./api.js";
import { byId } from "./dom.js";

const HIDDEN = "••••••••";

export function showHostEntry() {
  const mesh = { type: "http", url: new URL("mcp", location.href), headers: { Authorization: `Bearer ${HIDDEN}` } };
  byId("entry").textContent = JSON.stringify({ mcpServers: { mesh } }, null, 2);
}

byId("entry").addEventListener("copy", (event) => {
  const escaped = JSON.stringify(token()).slice(1, -1);
  event.clipboardData.setData("text/plain", String(getSelection()).replace(HIDDEN, () => escaped));
  event.preventDefault();
});

// Unlike `navigator.clipboard`, this also works over plain HTTP from another machine.
byId("copy").addEventListener("click", () => {
  getSelection().selectAllChildren(byId("entry"));
  byId("copied").textContent = document.execCommand("copy") ? "Copied, including the token" : "Copy the selected text";
});
