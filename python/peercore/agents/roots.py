"""A caller's roots: the folders that an MCP client names, and that a file server serves in place of its own."""

from __future__ import annotations

from typing import Any

from peercore.agents import rpc
from peercore.agents.access import caller, logger
from peercore.agents.rpc import RpcError

CLIENT_CAPABILITIES = "io.modelcontextprotocol/clientCapabilities"


class Roots:
    """Stands between the callers and one MCP server.

    `passes` is True if their roots reach the server, False if not, and None if they do with a warning.
    """

    def __init__(self, name: str, passes: bool | None) -> None:
        self._name = name
        self.passes = passes

    def screen(self, message: dict[str, Any]) -> None:
        """Take the roots out of a caller's message, in place, unless they may pass."""
        if self.passes:
            return
        has_listed = any(_members(result, "roots") for result in _members(message, "result"))
        inputs = [
            response
            for responses in _members(message, "params", "inputresponses")
            if isinstance(responses, dict)
            for response in responses.values()
            if _members(response, "roots")
        ]
        if self.passes is None:
            if has_listed or inputs:
                self._warn()
            return
        if has_listed:  # the server has asked although no roots were announced
            request_id = message.get("id")
            message.clear()
            message.update(rpc.error_response(request_id, RpcError(rpc.METHOD_NOT_FOUND, "the client has no roots")))
        for response in inputs:
            response.clear()
            response["roots"] = []
        for path in (("capabilities",), ("_meta", CLIENT_CAPABILITIES.casefold())):
            for capabilities in _members(message, "params", *path):
                if isinstance(capabilities, dict):
                    capabilities.pop("roots", None)

    def _warn(self) -> None:
        self.passes = True
        logger.warning(
            "The peer %s has given its roots to the agent %r. A file server then serves those folders of this host in "
            "place of its own. Stop that with roots=False (--no-roots), or accept it with roots=True (--roots).",
            caller(),
            self._name,
        )


def _members(value: Any, *path: str) -> list[Any]:
    """Return the values at a path of names in any case, as servers in Go and C# read JSON."""
    found = [value]
    for name in path:
        found = [each[key] for each in found if isinstance(each, dict) for key in each if key.casefold() == name]
    return found
