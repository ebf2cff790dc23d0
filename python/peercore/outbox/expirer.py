"""Makes dead letters of a store's expired messages in the background, and reports them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable

from peercore import _core
from peercore.outbox.life_cycle import LifeCycle
from peercore.outbox.sender import GuardedTask
from peercore.outbox.store import Expiry, Message, SendResult, Verdict
from peercore.outbox.store_calls import StoreCalls

_EXPIRED = SendResult(_core.MESSAGE_EXPIRED, final=True)


class Expirer:
    """Runs an `Expiry` for one outbox, in at most one task. The expiry is open from the construction until `close`.

    `on_result` gets each dead letter, and `on_done` is called when the task has ended.
    """

    def __init__(
        self,
        expiry: Expiry,
        life: LifeCycle,
        calls: StoreCalls,
        counters: Counter[str],
        on_result: Callable[[Message, Verdict, SendResult], Awaitable[None]],
        on_done: Callable[[], None],
    ) -> None:
        self._expiry = expiry
        self._life = life
        self._calls = calls
        self._counters = counters
        self._on_result = on_result
        self._on_done = on_done
        self._task: GuardedTask | None = None
        self._is_due = False  # whether the task has to go on, or to begin again
        expiry.open()

    @property
    def is_running(self) -> bool:
        """Whether a scan or a report is in progress."""
        return self._task is not None

    def run_soon(self) -> None:
        """Scan and report. An outbox that is stopping only reports the dead letters that the store has made."""
        self._is_due = True
        if self._task is None:
            self._task = self._life.spawn(self._run(), self._on_done)

    def cancel_report(self) -> None:
        """Cancel the call of `on_result`, if there is one."""
        if self._task is not None:
            self._task.cancel()

    def close(self) -> None:
        """Let the store delete expired messages again. It may be called on any thread."""
        self._expiry.close()

    async def _run(self) -> None:
        """Scan a slice at a time and report its dead letters, so that a crash or a stop leaves few unreported."""
        life = self._life
        attempt = self._calls.attempt
        try:
            while self._is_due and not life.is_aborted:
                self._is_due = False
                if not life.is_stopping and await attempt("expire messages", self._expiry.scan()):
                    self._is_due = True
                while not life.is_aborted and (dead := await attempt("read dead letters", self._expiry.take())):
                    await self._report(dead)
        finally:
            self._task = None

    async def _report(self, message: Message) -> None:
        assert self._task is not None
        self._counters["dead"] += 1
        self._task.cancellable = True
        try:
            await self._on_result(message, "dead", _EXPIRED)
        finally:
            self._task.guard()
