"""Lets a stopping router finish its handlers and send its messages, before its tasks are cancelled.

Messages that survive the process need less of a wait:

The router has  It waits for the sends that are due  It waits for retries
--------------  -----------------------------------  ----------------------------
`queue`         only while it holds a confirmation   no
`storage_path`  yes                                  no
neither         yes                                  if they are due in time
"""

from __future__ import annotations

import asyncio

from peercore import _core
from peercore.base.logs import get_logger
from peercore.multi_hop.dispatch import HopDispatcher
from peercore.multi_hop.types import CONFIRMATION, MessageStatus

logger = get_logger("services.multi_hop_router")

_TIMEOUT_S = 5.0  # as for a node
_MIN_PAUSE_S = 0.01
_CONFIRMATION_START = f'{{"type": "{CONFIRMATION}"'  # as the core writes it; parsing all payloads would be slow


async def drain(dispatcher: HopDispatcher, forwarding: _core.HopForwarding, *, has_queue: bool, has_file: bool) -> None:
    """Wait until there is nothing more to finish, or the time is up."""
    loop = asyncio.get_running_loop()
    ends = loop.time() + _TIMEOUT_S
    while (left := ends - loop.time()) > 0:
        dispatcher.wake()
        if handlers := dispatcher.handler_tasks():
            await asyncio.wait(handlers, timeout=left)
            continue
        if (lanes := dispatcher.lane_tasks()) and (not has_queue or _holds_confirmation(forwarding)):
            await asyncio.wait(lanes, timeout=left, return_when=asyncio.FIRST_COMPLETED)
            continue
        may_retry = dispatcher.running and not has_queue and not has_file and _count_unsent(forwarding) > 0
        if not may_retry or (pause := forwarding.next_due()) >= left:
            return
        await asyncio.sleep(max(pause, _MIN_PAUSE_S))
    if handlers := dispatcher.handler_tasks():
        logger.warning("The router stops, and cancels %d handlers", len(handlers), extra={"count": len(handlers)})


def warn_of_unsent(forwarding: _core.HopForwarding) -> None:
    """Log how many messages a stopped router has only in memory."""
    if count := _count_unsent(forwarding):
        logger.warning("The router stops, although %d of its messages are not sent", count, extra={"count": count})


def _count_unsent(forwarding: _core.HopForwarding) -> int:
    """Return how many messages wait for a next hop."""
    return sum(status == MessageStatus.PENDING.value for *_, status, _, _ in forwarding.messages())


def _holds_confirmation(forwarding: _core.HopForwarding) -> bool:
    """Return whether a confirmation waits. `queue` does not store this node's, and without one the sender resends."""
    return any(payload.startswith(_CONFIRMATION_START) for _, _, _, payload, *_ in forwarding.messages())
