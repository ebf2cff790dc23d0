"""One message's way: call `send`, record the outcome in the queue, call the hook."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from peercore import _core
from peercore.base.logs import get_logger
from peercore.queue.delivery_changes import Changes, GaveUp
from peercore.queue.delivery_schedule import Held, Outcome, Phase
from peercore.queue.delivery_send import Sender, call_hook, is_cancelled, raised, refused
from peercore.queue.delivery_settings import Counters, LeasingQueue, Settings

logger = get_logger("services.persistent_offline_queue")

_Hook = tuple[Any, ...]
"""A hook, or None, and its arguments."""


class Attempts:
    """Delivers single messages for one run of a worker.

    hurried: done when the run's grace period is over; then no hook is called any more.
    """

    def __init__(
        self,
        queue: LeasingQueue,
        sender: Sender,
        settings: Settings,
        counters: Counters,
        changes: Changes,
        hurried: asyncio.Future[None],
    ) -> None:
        self._queue = queue
        self._send = sender
        self._settings = settings
        self._counters = counters
        self._changes = changes
        self._hurried = hurried

    async def deliver(self, held: Held) -> None:
        """Run in the task `held.task`; leaves `held.outcome`."""
        if held.until <= self._settings.clock():  # something has kept the loop since this one was started
            held.outcome = Outcome.GIVEN_BACK
            return
        outcome, error = await self._attempt(held)
        held.phase = Phase.SETTLING
        if held.task is not None:
            held.task.forget_cancel()
        hook: _Hook | None = None
        try:
            if outcome is Outcome.DONE:
                hook = await self._acknowledge(held)
            elif outcome is Outcome.RETRY:
                outcome, hook = await self._report(held, error)
        except GaveUp:
            sent = "delivered" if outcome is Outcome.DONE else "tried"
            logger.warning(
                "%s: message %s was %s, which could not be recorded: it will be sent again",
                self._settings.name,
                held.message.message_id,
                sent,
                extra={"worker": self._settings.name, "message_id": held.message.message_id},
            )
            outcome = Outcome.GIVEN_BACK
        held.outcome = outcome
        if hook is not None and hook[0] is not None:
            held.phase = Phase.HOOK
            await self._call_hook(held, *hook)

    async def _attempt(self, held: Held) -> tuple[Outcome, str]:
        """Call `send`. DONE: delivered; RETRY: failed, with the reason; LOST or GIVEN_BACK: cancelled for that."""
        if held.give_up:
            return Outcome.RETRY, _core.WORKER_DIED
        seconds = self._settings.send_timeout
        timer: asyncio.TimerHandle | None = None

        def begun() -> None:
            nonlocal timer
            if seconds is not None and held.phase is Phase.SENDING:  # else it was given up meanwhile
                timer = asyncio.get_running_loop().call_later(seconds, self.cancel, held, Outcome.RETRY)

        try:
            if held.suspect:
                marking = self._queue._renew(held.owner, [held.message.message_id], self._settings.lease_seconds, True)
                if await self._changes.once("renew leases", marking) == []:
                    return Outcome.LOST, ""
            result = await self._send(held.message, None if seconds is None else begun)
            return (Outcome.DONE, "") if result else (Outcome.RETRY, refused(result))
        except asyncio.CancelledError as error:
            if held.cancelled_for is Outcome.RETRY:
                self._counters.timed_out += 1
                return Outcome.RETRY, f"send took longer than {seconds:g} s"
            if held.cancelled_for is not None:
                return held.cancelled_for, ""
            if is_cancelled():
                return Outcome.GIVEN_BACK, ""  # whoever cancels every task of a loop does not mean this message
            return Outcome.RETRY, raised(error)
        except SystemExit:
            held.outcome = Outcome.LOST  # the lease runs out as after a crash; released, nobody would count this
            raise
        except (KeyboardInterrupt, GeneratorExit):
            raise
        except BaseException as error:  # a panic in a Rust extension is no Exception
            return Outcome.RETRY, raised(error)
        finally:
            if timer is not None:
                timer.cancel()

    def cancel(self, held: Held, reason: Outcome) -> None:
        """Cancel the send, or the hook, that is being called; nothing while the file is being changed."""
        if held.task is not None and held.phase in (Phase.SENDING, Phase.HOOK):
            held.cancelled_for = held.cancelled_for or reason
            held.task.cancel()

    async def _acknowledge(self, held: Held) -> _Hook | None:
        await self._changes.insist(
            "record a delivery", lambda: self._queue._complete(held.message.message_id, held.owner)
        )
        self._counters.delivered += 1
        return self._settings.on_delivered, held.message

    async def _report(self, held: Held, error: str) -> tuple[Outcome, _Hook | None]:
        message_id = held.message.message_id
        what = await self._changes.insist(
            "record a failure", lambda: self._queue._fail(message_id, error, held.owner, held.give_up)
        )
        if what == "retry":
            self._counters.retried += 1
            return Outcome.RETRY, (self._settings.on_failed, held.message, error)
        if what == "dead":
            self._counters.dead += 1
            logger.warning(
                "%s: message %s for %.200r given up: %s",
                self._settings.name,
                message_id,
                held.message.recipient_id,
                error,
                extra={"worker": self._settings.name, "message_id": message_id, "peer_id": held.message.recipient_id},
            )
            return Outcome.DONE, (self._settings.on_dead, held.message, error)
        if not held.lost:
            self._counters.lost_leases += 1
        return Outcome.LOST, None

    async def _call_hook(self, held: Held, hook: Callable[..., Any], *arguments: Any) -> None:
        if self._hurried.done():
            return
        try:
            await call_hook(hook, *arguments)
        except asyncio.CancelledError:
            if not is_cancelled():
                self._hook_failed(held)
        except (KeyboardInterrupt, SystemExit, GeneratorExit):
            raise
        except BaseException:
            self._hook_failed(held)

    def _hook_failed(self, held: Held) -> None:
        self._counters.hook_errors += 1
        logger.exception(
            "%s: a hook failed for message %s",
            self._settings.name,
            held.message.message_id,
            extra={"worker": self._settings.name, "message_id": held.message.message_id},
        )
