"""Runs dead letters through their handlers again, on request.

A replay may be requested by another process, or while the member is stopped, so the request is only a flag in the
`DeadLetterStore`. `Mail` calls `Replayer.refresh` periodically and after its own changes. The flagged messages go to
the `Dispatcher` under the same lock as their sender's new messages, so the two never run concurrently.

A replay must not hold up new messages, or overload a dependency that has only just recovered. Each attempt therefore
needs one of a few *slots* as well as its sender's turn, and releases both when it ends.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

from peercore import cbor
from peercore.base import clock
from peercore.base.log_throttle import LogThrottle
from peercore.mailbox.envelope import MailMessage
from peercore.mesh.mail.dead_letters import DeadLetterStore, Failure, Summary
from peercore.mesh.mail.dispatcher import Delivery, Dispatcher, Registration, Retry
from peercore.mesh.mail.letter import Letter, Serial, sender_of
from peercore.mesh.member_list import logger

if TYPE_CHECKING:
    from peercore.mesh.mail.store import Store
    from peercore.node.protocol import Protocol

_SLOTS = 4
# How long a sender's next replay waits for one that has failed. A brief failure then does not reorder the replays, and
# an outage does not set all of them retrying at once.
_KEEP_ORDER_S = 10.0


class Replayer:
    """Opens, polls and closes a member's dead letters.

    One task for each sender's name replays that sender's dead letters, oldest first. A replay that fails continues
    in a task of its own.
    """

    def __init__(self, protocol: Protocol, store: Store, dead_letters: DeadLetterStore, dispatcher: Dispatcher) -> None:
        self._protocol = protocol
        self._store = store
        self._dead_letters = dead_letters
        self._dispatcher = dispatcher
        self._tasks: dict[str, asyncio.Task[None]] = {}  # by the sender's name
        self._retrying: set[str] = set()  # the ids of the replays that have their own tasks
        self._slots = asyncio.Semaphore(_SLOTS)
        # By the sender's name. With these, a new message never queues behind more than one replayed attempt.
        self._name_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._reported_types: set[str] = set()  # the message types whose missing handler has been reported
        self._throttle = LogThrottle(1, 600.0)

    async def open(self) -> None:
        """Load the dead letters. A damaged file is logged, and does not keep the member from starting."""
        self._tasks = {}
        self._retrying = set()
        self._slots = asyncio.Semaphore(_SLOTS)  # the event loop may have changed
        await self._dead_letters.open()
        try:
            # The last run may have crashed between storing a dead letter and marking its message as handled.
            for letter in await self._dead_letters.summaries():
                key = (sender_of(letter.id), Serial.of(letter.id))
                if not self._store.is_handled(*key):
                    self._store.note_handled(*key)
            await self._dead_letters.refresh()
        except (OSError, ValueError) as error:
            self._on_store_error(error)

    async def close(self) -> None:
        """Close the store. An ephemeral member logs the dead letters that it loses."""
        try:
            with suppress(OSError):
                if not self._store.has_folder and (lost := await self._dead_letters.summaries()):
                    kinds = Counter(f"{letter.type:.100} from {letter.sender}" for letter in lost)
                    text = "This ephemeral member drops its %d dead letters as it stops: %.2000s"
                    logger.warning(text, len(lost), dict(kinds))
        finally:
            self._dead_letters.close()

    async def refresh(self) -> None:
        """Act on the replays and discards of this process or another one."""
        try:
            await self._dead_letters.refresh()
        except OSError as error:
            self._on_store_error(error)
        await self._dispatcher.recall_unstored()
        self.start_replays()

    def start_replays(self) -> None:
        """Start the requested replays. Those without a handler wait for one."""
        if not self._protocol.running:
            return
        self._tasks = {sender: task for sender, task in self._tasks.items() if not task.done()}
        for letter in self._dead_letters.requested.values():
            if self._dispatcher.registration_for(letter.type) is None:
                if letter.type not in self._reported_types:
                    self._reported_types.add(letter.type)
                    self._dispatcher.report_missing_handler(letter.type)
            elif letter.sender not in self._tasks and letter.id not in self._retrying:
                self._tasks[letter.sender] = self._protocol.spawn(self._replay_all(letter.sender))

    def _due_from(self, sender: str) -> list[tuple[Summary, Registration]]:
        """Return the replays for a sender's name that have not begun and have a handler, each with that handler."""
        return [
            (letter, registration)
            for letter in self._dead_letters.requested.values()
            if letter.sender == sender
            and letter.id not in self._retrying
            and (registration := self._dispatcher.registration_for(letter.type))
        ]

    async def _replay_all(self, sender: str) -> None:
        """Replay a sender's flagged messages, including those flagged meanwhile. Each replay clears its own flag."""
        try:
            while due := self._due_from(sender):
                for letter, registration in due:
                    async with self._turn(letter):
                        if not self._dispatcher.accepts_from(sender_of(letter.id)):
                            return
                        if (delivery := await self._load(letter, registration)) is None:
                            continue
                        result = await self._dispatcher.attempt(delivery)
                    if isinstance(result, Retry) and self._protocol.running:
                        self._retrying.add(letter.id)
                        retries = self._protocol.spawn(self._retry(letter, delivery, result))
                        await asyncio.wait([retries], timeout=_KEEP_ORDER_S)
        except OSError as error:
            self._on_store_error(error)

    async def _retry(self, letter: Summary, delivery: Delivery, first: Retry) -> None:
        try:
            await self._dispatcher.retry(delivery, first, partial(self._turn, letter))
        finally:
            self._retrying.discard(letter.id)

    @asynccontextmanager
    async def _turn(self, letter: Summary) -> AsyncIterator[None]:
        """Hold a slot and the sender's turn for one attempt.

        Waiting for a slot with the turn would block new messages. Waiting for the turn with a slot would block other
        replays behind a slow handler of new messages. This waits for each alternately, until the other is free too.
        """
        sender_id = sender_of(letter.id)
        awaited: asyncio.Lock | asyncio.Semaphore = self._dispatcher.turn(sender_id)
        other: asyncio.Lock | asyncio.Semaphore = self._slots
        async with self._name_locks.setdefault(letter.sender, asyncio.Lock()):
            while True:
                async with awaited:
                    if not other.locked():
                        async with other:
                            await self._dispatcher.until_ready(sender_id)
                            yield
                        return
                awaited, other = other, awaited

    async def _load(self, dead: Summary, registration: Registration) -> Delivery | None:
        """Return the delivery for a replay, or None if the dead letter is gone or damaged."""
        payload = await self._dead_letters.payload_to_replay(dead.id)
        if payload is None:  # it has been discarded since the last refresh
            self._dead_letters.requested.pop(dead.id, None)
            return None
        try:
            letter = Letter(Serial.of(dead.id), dead.type, payload, [])
            message = MailMessage(dead.sender, dead.type, cbor.decode(payload), dead.id)
        except (TypeError, ValueError) as error:
            failure = Failure(f"the stored message is damaged: {error}", clock.wall())
            await self._dead_letters.finish_replay(dead.id, failure)
            return None
        return Delivery(sender_of(dead.id), letter, message, registration, is_replay=True)

    def _on_store_error(self, error: Exception) -> None:
        if self._throttle.admit() is not None:
            logger.error("Cannot access the dead letters: %s", error)
