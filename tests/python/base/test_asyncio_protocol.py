"""What asyncio and inspect read from a request's coroutine and future while it is in flight, on every CPython."""

import asyncio
import inspect
import io

import pytest

from peercore.base.loop_io import io_of
from peercore.services.connection_pool import PooledConnectionManager


@pytest.fixture
async def pool():
    """Its peer "p" never answers."""
    writers = []
    async with await asyncio.start_server(lambda _, writer: writers.append(writer), "127.0.0.1", 0) as server:
        pool = PooledConnectionManager()
        pool.register_peer("p", f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
        yield pool
        await pool.stop()
        for _ in range(5):  # the server may still be accepting
            await asyncio.sleep(0)
        for writer in writers:
            writer.close()


@pytest.mark.parametrize("options", [{}, {"headers": {"A": "b"}}])
async def test_a_request_in_flight_shows_its_state_and_stack(pool, options):
    coroutine = pool.get("p", "/", **options)
    assert inspect.getcoroutinestate(coroutine) == coroutine.cr_state == inspect.CORO_CREATED
    task = asyncio.create_task(coroutine)
    await asyncio.sleep(0)
    assert inspect.getcoroutinestate(coroutine) == coroutine.cr_state == inspect.CORO_SUSPENDED
    assert coroutine.cr_await is not None
    assert "PooledConnectionManager.get() running at" in repr(task)
    assert len(task.get_stack()) == 1
    task.print_stack(file=(printed := io.StringIO()))
    assert "peercore" in printed.getvalue()
    assert "PooledConnectionManager" in asyncio.format_call_graph(task)
    task.cancel()
    await asyncio.wait([task])
    assert inspect.getcoroutinestate(coroutine) == coroutine.cr_state == inspect.CORO_CLOSED


@pytest.mark.parametrize("begin", [lambda pool: pool.get("p", "/"), lambda pool: pool.submit("p", "GET", "/")])
async def test_an_awaitable_of_the_user_can_yield_from_ours(pool, begin):
    class Wrapper:
        def __await__(self):
            return (yield from begin(pool).__await__())

    with pytest.raises(asyncio.TimeoutError):
        await asyncio.wait_for(Wrapper(), 0.01)


async def test_a_future_fails_behind_a_shield_that_was_cancelled():
    loop, reported = asyncio.get_running_loop(), []
    loop.set_exception_handler(lambda _, context: reported.append(context["exception"]))
    future, error = io_of(loop).new_future(), ValueError("late")
    assert (future._loop, future._source_traceback) == (loop, None)
    asyncio.shield(future).cancel()
    await asyncio.sleep(0)
    future.set_exception(error)
    await asyncio.sleep(0)
    assert future.exception() is error
    assert reported in ([], [error])  # some versions of shield report it
