"""Runs trio, which py-libp2p needs, on a thread beside asyncio."""

import asyncio
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, suppress

import trio


class TrioThread:
    """Stays within `context()` until `stop`."""

    def __init__(self, context: Callable[[], AbstractAsyncContextManager[object]]) -> None:
        self._started: Future[tuple[trio.lowlevel.TrioToken, trio.Nursery]] = Future()
        self._started.set_running_or_notify_cancel()  # or a caller that is cancelled would cancel it for all
        self._thread = threading.Thread(target=trio.run, args=(self._run, context), name="libp2p", daemon=True)
        self._thread.start()

    async def call[Result](
        self, work: Callable[[], Awaitable[Result]], discard: Callable[[Result], object] = lambda result: None
    ) -> Result:
        """Return the result of `work`. Cancelling the call cancels it, and `discard` gets a result that came anyway."""
        token, nursery = await asyncio.wrap_future(self._started)
        outcome: Future[Result] = Future()
        outcome.set_running_or_notify_cancel()
        scope = trio.CancelScope()

        async def run() -> None:
            try:
                with scope:
                    outcome.set_result(await work())
            except Exception as error:
                outcome.set_exception(error)
            finally:
                if not outcome.done():
                    outcome.set_exception(ConnectionError("libp2p has stopped"))

        def start() -> None:
            try:
                nursery.start_soon(run)
            except RuntimeError:
                outcome.set_exception(ConnectionError("libp2p has stopped"))

        token.run_sync_soon(start)
        try:
            return await asyncio.wrap_future(outcome)
        except asyncio.CancelledError:
            outcome.add_done_callback(lambda _: outcome.exception() or discard(outcome.result()))
            with suppress(trio.RunFinishedError):
                token.run_sync_soon(scope.cancel)
            raise

    async def stop(self) -> None:
        """Cancel all work, and wait for the thread."""
        token, nursery = await asyncio.wrap_future(self._started)
        with suppress(trio.RunFinishedError):
            token.run_sync_soon(nursery.cancel_scope.cancel)
        await asyncio.to_thread(self._thread.join)

    async def _run(self, context: Callable[[], AbstractAsyncContextManager[object]]) -> None:
        try:
            async with context(), trio.open_nursery() as nursery:
                self._started.set_result((trio.lowlevel.current_trio_token(), nursery))
                await trio.sleep_forever()
        except Exception as error:
            if self._started.done():
                raise
            self._started.set_exception(error)
