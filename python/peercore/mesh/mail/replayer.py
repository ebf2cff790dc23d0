"""Runs dead letters through their handlers again, on request.

A replay may be requested by another process, or while the member is stopped, so the request is only a flag in the
`DeadLetterStore`. `Mail` calls `Replayer.refresh` periodically and after its own changes. The flagged messages go to
the `Dispatcher` under the same lock as their sender's new messages, so the two never run concurrently.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from typing import TYPE_CHECKING

from peercore import cbor
from peercore.base.log_throttle import LogThrottle
from peercore.mailbox.envelope import MailMessage
from peercore.mesh.mail.dispatcher import Delivery, Dispatcher, Registration
from peercore.mesh.mail.letter import Letter, Serial, sender_of
from peercore.mesh.member_list import logger

if TYPE_CHECKING:
    from peercore.mesh.mail.dead_letters import DeadLetterStore, Summary
    from peercore.mesh.mail.store import Store
    from peercore.node.protocol import Protocol


class Replayer:
    """Opens, polls and closes a member's dead letters.

    One task for each sender's name replays that sender's dead letters, oldest first.
    """

    def __init__(self, protocol: Protocol, store: Store, dead_letters: DeadLetterStore, dispatcher: Dispatcher) -> None:
        self._protocol = protocol
        self._store = store
        self._dead_letters = dead_letters
        self._dispatcher = dispatcher
        self._tasks: dict[str, asyncio.Task[None]] = {}  # by the sender's name
        self._reported_types: set[str] = set()  # the message types whose missing handler has been reported
        self._throttle = LogThrottle(1, 600.0)

    async def open(self) -> None:
        """Load the dead letters. A damaged file is logged, and does not keep the member from starting."""
        self._tasks = {}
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
        self._dispatcher.recall_unstored()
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
            elif letter.sender not in self._tasks:
                self._tasks[letter.sender] = self._protocol.spawn(self._replay_all(letter.sender))

    def _due_from(self, sender: str) -> list[tuple[Summary, Registration]]:
        """Return the requested replays for a sender's name that have a handler, each with that handler."""
        return [
            (letter, registration)
            for letter in self._dead_letters.requested.values()
            if letter.sender == sender and (registration := self._dispatcher.registration_for(letter.type))
        ]

    async def _replay_all(self, sender: str) -> None:
        """Replay a sender's flagged messages, including those flagged meanwhile. Each replay clears its own flag."""
        try:
            while due := self._due_from(sender):
                for letter, registration in due:
                    sender_id = sender_of(letter.id)
                    async with self._dispatcher.turn(sender_id):
                        await self._dispatcher.until_ready(sender_id)
                        if not self._dispatcher.accepts_from(sender_id):
                            return
                        await self._replay(letter, registration)
        except OSError as error:
            self._on_store_error(error)

    async def _replay(self, dead: Summary, registration: Registration) -> None:
        payload = await self._dead_letters.payload_to_replay(dead.id)
        if payload is None:  # it has been discarded since the last refresh
            self._dead_letters.requested.pop(dead.id, None)
            return
        try:
            letter = Letter(Serial.of(dead.id), dead.type, payload, [])
            message = MailMessage(dead.sender, dead.type, cbor.decode(payload), dead.id)
        except (TypeError, ValueError) as error:
            await self._dead_letters.finish_replay(dead.id, f"the stored message is damaged: {error}")
            return
        await self._dispatcher.finish(Delivery(sender_of(dead.id), letter, message, registration, is_replay=True))

    def _on_store_error(self, error: Exception) -> None:
        if self._throttle.admit() is not None:
            logger.error("Cannot access the dead letters: %s", error)
