"""Records what an MCP client has set up, so that a lost session can be restored.

A restarted server has forgotten the handshake, the log level and the subscriptions. `Setup` keeps those requests for
replay. The client may also have missed changes, so it is notified that everything it watches has changed.
`HostSession` and `HttpConnection` use this module, which does no I/O.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Any

from peercore.agents.rpc import RpcError

Json = dict[str, Any]

LISTS = ("tools", "prompts", "resources")
LIST_CHANGES = {f"notifications/{kind}/list_changed": kind for kind in LISTS}
INITIALIZED = {"jsonrpc": "2.0", "method": "notifications/initialized"}
CANCELLED = "notifications/cancelled"
ACKNOWLEDGED = "notifications/subscriptions/acknowledged"
SUBSCRIPTION_ID = "io.modelcontextprotocol/subscriptionId"


class Setup:
    """The handshake, the log level and the subscriptions of one client, in at most `limit` messages."""

    def __init__(self, limit: float = math.inf) -> None:
        self.lists: list[str] = []
        """The `LISTS` that the server has declared in its capabilities."""
        self._messages: dict[tuple[str, str], Json] = {}  # by method and resource
        self._limit = limit

    def __bool__(self) -> bool:
        return bool(self._messages)

    def note(self, request: Json, response: Json) -> None:
        """Record a request if it has succeeded and changes the session's state. A handshake resets the record."""
        match response.get("error"), request, response.get("result"):
            case None, {"method": "initialize", "params": dict(params)}, dict(result):
                version = {"protocolVersion": result.get("protocolVersion")}  # the client cannot change to another
                self._messages = {
                    ("initialize", ""): request | {"params": params | version},
                    ("", ""): INITIALIZED,
                }
                offered = result.get("capabilities")
                self.lists = [name for name in LISTS if isinstance(offered, dict) and name in offered]
            case None, {"method": "logging/setLevel" as method}, _:
                self._messages[method, ""] = request
            case None, {"method": "resources/subscribe" as method, "params": {"uri": str(uri)}}, _:
                if len(self._messages) < self._limit:
                    self._messages[method, uri] = request
            case None, {"method": "resources/unsubscribe", "params": {"uri": str(uri)}}, _:
                self._messages.pop(("resources/subscribe", uri), None)

    def messages(self) -> list[Json]:
        """Return the messages to replay, in order. Await each request's response before sending the next."""
        return list(self._messages.values())

    @staticmethod
    def check(request: Json, response: Json) -> None:
        """Raise RpcError if a new session has refused the handshake. The rest may fail: a resource can be gone."""
        if request["method"] == "initialize" and response.get("error") is not None:
            error = RpcError.from_json(response["error"])
            raise RpcError(error.code, f"its server has refused the handshake: {error.message}")

    def missed(self) -> list[Json]:
        """Return the notifications that the client may have missed."""
        return changes(self.lists, [uri for method, uri in self._messages if method == "resources/subscribe"])


def cancellation(request_id: Any, **params: Any) -> Json:
    """Return the notification that cancels a request."""
    return {"jsonrpc": "2.0", "method": CANCELLED, "params": {"requestId": request_id} | params}


def missed_by(listen: Json) -> list[Json]:
    """Return the notifications that a ``subscriptions/listen`` may have missed before it was sent again."""
    match listen:
        case {"params": {"notifications": dict(wanted)}}:
            uris = found if isinstance(found := wanted.get("resourceSubscriptions"), list) else []
            lists = [name for name in LISTS if wanted.get(f"{name}ListChanged")]
            return changes(lists, uris, _meta={SUBSCRIPTION_ID: listen["id"]})
    return []


def changes(lists: Iterable[str], uris: Iterable[Any], **params: Any) -> list[Json]:
    """Return the notifications that these lists and resources have changed."""
    notifications = [(f"notifications/{name}/list_changed", params) for name in lists]
    notifications += [("notifications/resources/updated", {"uri": uri} | params) for uri in uris]
    return [{"jsonrpc": "2.0", "method": method, "params": each} for method, each in notifications]
