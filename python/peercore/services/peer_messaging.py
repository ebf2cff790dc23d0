"""Replacements for the methods ``send_message`` and ``broadcast_message`` of v1.2's ``PeerService``.

v1.2's own methods fail before they send anything. ``peercore.install("peer_messaging")`` sets these functions on the
class. They use only the service's attributes ``peers`` and ``entity_id``.
"""

from __future__ import annotations

import asyncio
import math
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from peercore.base import clock
from peercore.base.backoff import backoff_delay
from peercore.base.failures import unsent
from peercore.base.failures.unsent import Unsent
from peercore.base.logs import get_logger
from peercore.node.errors import LinkLost
from peercore.node.http_post import MessageRefused, envelope, post
from peercore.pool.manager import PooledConnectionManager

__all__ = ["broadcast_message", "send_message"]

logger = get_logger("peercore.peer_messaging")

_TIMEOUT_S = 10.0
_NEVER = 2**31 - 1  # a failure threshold at which the circuit breaker never opens
_pools: dict[str, PooledConnectionManager] = {}
"""The pool of each service, by entity id. A pool works on any event loop and needs neither start nor stop."""
_in_flight: dict[str, list[str]] = {}
"""The pool entries of each service's running requests, by entity id. They need not be among the service's peers."""
_discovered: dict[str, OrderedDict[str, float]] = {}
"""When each pool entry for a ``registry_address`` was last used, oldest first, by the service's entity id."""


@unsent.reporter
async def send_message(
    self: Any,
    target_id: str,
    message_type: str,
    payload: Any,
    max_retries: int = 3,
    base_delay: float = 1.0,
    auto_chunk: bool = True,
    encrypt: bool = False,
    *,
    registry_address: str | None = None,
) -> bool:
    """Post a message to ``/message`` at the address that the service's ``peers`` has for `target_id`.

    Parameters
    ----------
    max_retries
        The number of attempts, including the first. Each attempt has a timeout of 10 s. An attempt is retried only
        if the message was not sent, or if the peer refused it for now: with a 429, a 503 or v1.2's rate limit, which is
        a 500 without JSON.
    base_delay
        The seconds before the second attempt. The delay doubles for each further attempt.
    auto_chunk
        This argument has no effect, because v1.2's servers accept a message of any size in one request.
    encrypt
        With True, the function sends nothing and returns False, because no v1.2 server can decrypt. For encryption, use
        an ``https://`` address or a `Node`.
    registry_address
        The URL to use instead of the one in ``peers``. The target need not be a peer then.

    Returns
    -------
    bool
        Whether the peer accepted the message. The cause of a False is logged as a warning. After a timeout or a lost
        connection, the peer may have handled the message all the same.

    Raises
    ------
    TypeError, ValueError
        The payload cannot be encoded as JSON.
    """
    # With `encrypt`, the loop makes no attempt, and this cause is logged.
    cause: object = "encrypt=True, but no v1.2 server can decrypt; use an https:// address or a peercore.Node"
    # A given address gets its own entry in the pool, so that requests to the peer's usual address do not close it.
    is_discovered = registry_address is not None
    name = f"{target_id} (discovered)" if is_discovered else target_id
    reason: Unsent | None = Unsent.UNREACHABLE  # None once an attempt may have arrived
    for attempt in range(0 if encrypt else max(max_retries, 1)):
        if attempt:
            await asyncio.sleep(backoff_delay(attempt - 1, base_delay, math.inf))
        if not is_discovered and target_id not in self.peers:
            cause = "it is not among the peers; call add_peer first"
            break
        try:
            with _pool(self, name, registry_address or self.peers[target_id], is_discovered=is_discovered) as pool:
                await post(pool, name, envelope(self.entity_id, target_id, message_type, payload))
        except LinkLost as error:
            cause = error
            reason = reason and unsent.reason_of(error)
            if unsent.reason_of(error) is None:  # the peer may be handling it, and a new nonce would hide the duplicate
                break
        except MessageRefused as refusal:
            cause = refusal
            reason = reason and unsent.reason_of(refusal)
            if not refusal.temporary:
                break
        else:
            return True
    logger.warning("A message to %s was not delivered: %s", target_id, cause, extra={"peer_id": target_id})
    unsent.report(reason)
    return False


async def broadcast_message(
    self: Any, message_type: str, payload: Any, exclude_peers: Iterable[str] | None = None
) -> dict[str, bool]:
    """Call `send_message` concurrently for all peers except those in `exclude_peers`.

    Returns
    -------
    dict
        For each peer id, whether the peer accepted the message. An exception is logged, and counts as False.
    """

    async def send(peer_id: str) -> bool:
        try:
            return bool(await self.send_message(peer_id, message_type, payload))
        except Exception:
            logger.exception("A broadcast to %s failed", peer_id, extra={"peer_id": peer_id})
            return False

    excluded = set(exclude_peers or ())
    targets = [peer_id for peer_id in self.peers if peer_id not in excluded]
    return dict(zip(targets, await asyncio.gather(*map(send, targets)), strict=True))


@contextmanager
def _pool(service: Any, peer_id: str, address: str, *, is_discovered: bool) -> Iterator[PooledConnectionManager]:
    """Yield the service's pool for one request, with the peer registered at `address`."""
    in_flight = _in_flight.setdefault(service.entity_id, [])
    discovered = _discovered.setdefault(service.entity_id, OrderedDict())
    pool = _pools.get(service.entity_id)
    if pool is None:
        pool = _pools.setdefault(service.entity_id, PooledConnectionManager(compat="native"))
    url = address.rstrip("/")
    known = pool._pools.get(peer_id)
    if known is None or known.base_url != url:
        # The service does not tell us when it removes a peer, so clean up once most registrations are stale.
        if len(pool._pools) - len(discovered) > 2 * len(service.peers):
            for removed in pool._pools.keys() - service.peers.keys() - discovered.keys() - set(in_flight):
                pool.unregister_peer(removed)
        _forget_idle_agents(pool, discovered, in_flight)
        # No retries and no circuit breaker here: the caller says how often to try.
        pool.register_peer(
            peer_id, url, max_retries=1, failure_threshold=_NEVER, connect_timeout=_TIMEOUT_S, total_timeout=_TIMEOUT_S
        )
    if is_discovered:
        discovered.pop(peer_id, None)  # so that it moves to the end
        discovered[peer_id] = clock.monotonic()
    in_flight.append(peer_id)
    try:
        yield pool
    finally:
        in_flight.remove(peer_id)


def _forget_idle_agents(
    pool: PooledConnectionManager, discovered: OrderedDict[str, float], in_flight: list[str]
) -> None:
    """Unregister the discovered agents whose connections have expired. Nothing tells us when an agent leaves."""
    cutoff = clock.monotonic() - _TIMEOUT_S - pool.default_keepalive_timeout
    while discovered:
        peer_id, last_used = next(iter(discovered.items()))
        if last_used > cutoff or peer_id in in_flight:
            break
        discovered.pop(peer_id, None)
        pool.unregister_peer(peer_id)
