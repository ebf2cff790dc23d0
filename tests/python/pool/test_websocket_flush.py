"""Messages of the WebSocket pool that had to wait: none stays behind or overtakes another."""

import asyncio

import pytest
from websocket_fakes import FakeWebSocket, connected, make_pool


class Socket(FakeWebSocket):
    """As one on TCP: a send that hangs fails once the socket is closed."""

    def __init__(self, *, hangs=False):
        super().__init__()
        self._open = asyncio.Event()
        self._hangs = hangs

    async def send_json(self, message):
        await asyncio.sleep(0)
        if self._hangs:
            await self._open.wait()
            raise RuntimeError("closed")
        self.sent.append(message["n"])

    async def close(self, code=1000, reason=None):
        self._open.set()


async def test_a_live_message_that_hung_goes_out_over_the_next_connection():
    pool, new = make_pool(), Socket()
    assert await pool.accept_connection("p", Socket(hangs=True)) is True
    sending = asyncio.create_task(pool.send_message("p", {"n": 1}))
    await asyncio.sleep(0.001)
    assert await pool.accept_connection("p", new) is True
    assert await sending is True
    assert new.sent == [1]
    assert len(pool._message_counters["p"]) == 1
    await pool.stop()


@pytest.mark.parametrize("count", [1, 4])
async def test_a_queue_that_hung_goes_out_whole_over_the_next_connection(count):
    pool, new = make_pool(), Socket()
    for number in range(count):
        await pool.send_message("p", {"n": number})
    accepting = asyncio.create_task(pool.accept_connection("p", Socket(hangs=True)))
    await asyncio.sleep(0.001)
    assert await pool.accept_connection("p", new) is True
    assert await accepting is False
    assert new.sent == list(range(count))
    assert pool._message_queues["p"].waiting == 0
    await pool.stop()


async def test_a_queue_that_hung_goes_out_over_a_connection_that_comes_as_the_old_one_is_given_up():
    pool, old, new = make_pool(), Socket(hangs=True), Socket()
    await pool.send_message("p", {"n": 1})
    accepting = asyncio.create_task(pool.accept_connection("p", old))
    await asyncio.sleep(0.001)
    await asyncio.gather(pool.disconnect("p", old), pool.accept_connection("p", new), accepting)
    assert new.sent == [1]
    assert pool._message_queues["p"].waiting == 0
    await pool.stop()


async def test_live_messages_that_waited_for_the_queue_stay_in_order():
    pool, websocket = make_pool(), Socket()
    for number in range(10):
        await pool.send_message("p", {"n": number})
    sending = [asyncio.create_task(pool.accept_connection("p", websocket))]
    for number in range(10, 60):
        await asyncio.sleep(0)
        sending.append(asyncio.create_task(pool.send_message("p", {"n": number})))
    assert all(await asyncio.gather(*sending))
    assert websocket.sent == list(range(60))
    await pool.stop()


async def test_one_that_gives_up_waiting_blocks_no_other():
    pool, websocket = make_pool(), FakeWebSocket()
    await pool.send_message("p", {"n": 0})
    websocket.hold = asyncio.Event()
    websocket.hold.set()
    accepting = asyncio.create_task(pool.accept_connection("p", websocket))
    await asyncio.sleep(0)
    websocket.hold.clear()
    sending = [asyncio.create_task(pool.send_message("p", {"n": number})) for number in (1, 2)]
    await asyncio.sleep(0.001)
    sending[0].cancel()
    websocket.hold.set()
    assert await accepting is True
    assert await sending[1] is True
    assert websocket.sent == [{"n": 0}, {"n": 2}]
    assert (await connected(pool)).sent == []
    await pool.stop()


async def test_live_messages_that_wait_stay_in_order_when_another_connection_comes():
    pool, new = make_pool(), Socket()
    await pool.send_message("p", {"n": 0})
    sending = [asyncio.create_task(pool.accept_connection("p", Socket(hangs=True)))]
    await asyncio.sleep(0.001)
    sending += [asyncio.create_task(pool.send_message("p", {"n": number})) for number in (1, 2, 3)]
    await asyncio.sleep(0.001)
    sending.append(asyncio.create_task(pool.accept_connection("p", new)))
    for number in range(4, 12):
        await asyncio.sleep(0)
        sending.append(asyncio.create_task(pool.send_message("p", {"n": number})))
    await asyncio.gather(*sending)
    assert new.sent == list(range(12))
    await pool.stop()


async def test_a_live_message_whose_connection_fails_is_not_overtaken_by_those_that_wait():
    pool, old, new = make_pool(), Socket(hangs=True), Socket()
    assert await pool.accept_connection("p", old) is True
    failing = asyncio.create_task(pool.send_message("p", {"n": 1}))
    await asyncio.sleep(0.001)
    pool._message_queues["p"].put({"n": 0})
    accepting = asyncio.create_task(pool.accept_connection("p", new))
    waiting = []
    for number in (2, 3, 4):
        await asyncio.sleep(0)
        waiting.append(asyncio.create_task(pool.send_message("p", {"n": number})))
    assert all(await asyncio.gather(accepting, failing, *waiting))
    assert new.sent == [0, 1, 2, 3, 4]
    await pool.stop()
