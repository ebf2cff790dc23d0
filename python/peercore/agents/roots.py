"""Controls whether a remote caller's MCP roots reach a server.

*Roots* are directories that an MCP client names. A file server serves them in place of its configured directories, so
a remote caller could use them to reach any file on this machine. MCP agents therefore pass every message from a
caller through `Roots.screen`.
"""

from __future__ import annotations

from typing import Any

from peercore.agents import rpc
from peercore.agents.rpc import RpcError

CLIENT_CAPABILITIES = "io.modelcontextprotocol/clientCapabilities"


class Roots:
    """The roots policy of one MCP server. `passes` is True to forward roots, and False to remove them."""

    def __init__(self, passes: bool) -> None:
        self.passes = passes

    def screen(self, message: dict[str, Any]) -> None:
        """Take the roots out of a caller's message, in place, unless they may pass."""
        if self.passes:
            return

        # Roots arrive in a response to roots/list or, in the stateless version, in a request's `inputResponses`.
        is_roots_response = any(_values_at(result, "roots") for result in _values_at(message, "result"))
        inputs = [
            response
            for responses in _values_at(message, "params", "inputresponses")
            if isinstance(responses, dict)
            for response in responses.values()
            if _values_at(response, "roots")
        ]

        if is_roots_response:  # the server has asked although no roots were announced
            request_id = message.get("id")
            message.clear()
            message.update(rpc.error_response(request_id, RpcError(rpc.METHOD_NOT_FOUND, "the client has no roots")))
        for response in inputs:
            response.clear()
            response["roots"] = []

        # Hide the capability too, so that the server does not ask for roots.
        for path in (("capabilities",), ("_meta", CLIENT_CAPABILITIES.casefold())):
            for capabilities in _values_at(message, "params", *path):
                if isinstance(capabilities, dict):
                    capabilities.pop("roots", None)


def _values_at(value: Any, *path: str) -> list[Any]:
    """Return all values at a path of lowercase keys. Case is ignored, because servers in Go and C# ignore it too."""
    found = [value]
    for name in path:
        found = [each[key] for each in found if isinstance(each, dict) for key in each if key.casefold() == name]
    return found
