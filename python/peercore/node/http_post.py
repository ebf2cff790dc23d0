"""Posts one message to a v1.2 service, and turns the response into a result or an error.

v1.2 has two server implementations, which validate messages and report errors differently. `envelope` builds a message
that both accept. `post` tells an unreachable peer from a temporary or permanent rejection. Retries are left to callers
such as `http_peers.py`.
"""

from __future__ import annotations

import json
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from peercore import _core
from peercore.asgi import PATH
from peercore.base import clock, randomness
from peercore.base.failures import unsent
from peercore.base.failures.unsent import Unsent
from peercore.base.logs import printable
from peercore.node.errors import LinkLost, RequestFailed
from peercore.node.message import VALUE, WRAPPED
from peercore.pool.error_import import import_errors
lazy from peercore.pool.config import CircuitState

if TYPE_CHECKING:
    from peercore.pool.manager import PooledConnectionManager

HANDLING_FAILED = "Message handling failed: "
"""What v1.2's API server puts before the reason of a refusal, which it sends with status 500."""

_HEADERS = {"Content-Type": "application/json"}
_GATEWAY_ERRORS = (502, 504)  # a proxy has responded, but the peer behind it has not
_MAX_REASON_CHARS = 500


class MessageRefused(RequestFailed):
    """The peer responded with another `status` than 200; `reason` is what the body says.

    `temporary` tells whether the same message may be accepted later.
    """

    def __init__(self, text: str, status: int = 0, reason: str = "", temporary: bool = False) -> None:
        super().__init__(text)
        self.status = status
        self.reason = reason
        self.temporary = temporary


def envelope(sender_id: str, recipient_id: str, message_type: str, payload: Any, wrap: bool = True) -> dict[str, Any]:
    """Return the JSON body for one attempt. With `wrap`, a payload that is not a dict is wrapped in one.

    Each retry needs a new envelope, because servers reject a nonce that they have seen and a timestamp that is a minute
    old.
    """
    message = {
        "version": "0.3",  # the only version that needs no session
        "msg_type": message_type,
        "sender_id": sender_id,
        "recipient_id": recipient_id,
        "payload": payload,
        "timestamp": datetime.fromtimestamp(clock.wall(), UTC).isoformat(),
        "nonce": randomness.token(16).hex(),
    }
    if wrap and not isinstance(payload, dict):
        message |= {"payload": {} if payload is None else {VALUE: payload}, WRAPPED: True}
    return message


async def post(pool: PooledConnectionManager, peer_id: str, message: dict[str, Any]) -> Any:
    """Post `message` once; return the JSON of the response, {} if it has none.

    Raises MessageRefused, LinkLost if the peer does not respond, TypeError or ValueError if `message` is not JSON.
    """
    body = _core.json_body(message)
    try:
        # A redirect may turn the POST into a GET, whose 200 would pass for a delivery.
        response = await pool.request_full(peer_id, "POST", PATH, data=body, headers=_HEADERS, allow_redirects=False)
        status = response.status
        content = response.content
    except Exception as error:  # the pool's errors of the network, HTTP and the circuit breaker share no base
        failure: Any = error
        if not isinstance(error, (await import_errors()).ServerError) or failure.status in _GATEWAY_ERRORS:
            text = f"the peer {peer_id} does not respond: {str(error) or type(error).__name__}"
            raise unsent.mark(LinkLost(text), unsent.reason_of(error)) from error
        status = failure.status
        content = failure.body
        if breaker := pool._circuit_breakers.get(peer_id):  # a peer that refuses messages is up
            breaker.state = CircuitState.CLOSED
            breaker.failure_count = 0
    try:
        value = json.loads(content)
        is_json = True
    except ValueError, RecursionError:
        value = {}
        is_json = False
    if status == 200:
        return value
    detail = value.get("detail") if isinstance(value, dict) else None
    text = detail if isinstance(detail, str) else content[: 4 * _MAX_REASON_CHARS].decode(errors="replace")
    reason = printable(text[:_MAX_REASON_CHARS].strip()) or "no reason given"
    what = f"the peer {peer_id} refused a message of type {message['msg_type']!r} with status {status}: {reason}"
    # The API server refuses an address that is over its rate with a plain-text 500.
    limited = reason.removeprefix(HANDLING_FAILED) == "rate_limited" or (status == 500 and not is_json)
    refusal = MessageRefused(what, status, reason, temporary=limited or status in (429, 503))
    raise unsent.mark(refusal, Unsent.REFUSED if status == 429 else None)
