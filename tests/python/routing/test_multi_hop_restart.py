"""Multi-hop routers that stop and start: on other loops, in a forked process, or while something is under way."""

from __future__ import annotations

import asyncio
import os
import threading
import time
import warnings
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, patch

import pytest
import virtual_time
from hop_nodes import Nodes, Wire, collector, forwarded
from waiting import until

from peercore.multi_hop.file import HopFile
from peercore.services.multi_hop_router import DeliveryConfirmation, MultiHopRouter
from peercore.services.persistent_offline_queue import PersistentOfflineQueue

pytestmark = pytest.mark.usefixtures("hop_fast_path")


class Own(MultiHopRouter):
    """Sends by a method of its own, and notes what."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.sent: list[Any] = []

    async def _send_to_peer(self, peer_id: str, message: dict[str, Any]) -> bool:
        self.sent.append(message["payload"])
        return True


def in_virtual_time(scenario: Any) -> None:
    async def main(clock: Any) -> None:
        async with Nodes(clock) as nodes:
            await scenario(nodes)

    virtual_time.run(main)


async def start_again(nodes: Nodes, name: str) -> None:
    await nodes.routers[name].start()
    nodes.routers[name]._sender.transport = nodes.wires[name]


def test_a_stop_before_the_first_step_of_sending_blocks_no_hop() -> None:
    async def scenario(nodes: Nodes) -> None:
        a, b = await nodes.line("a", "b")
        got = collector(b)
        await a.send_message("b", {"n": 1})
        await a.stop()
        await start_again(nodes, "a")
        await a.send_message("b", {"n": 2})
        await asyncio.sleep(0.1)
        assert got == [{"n": 1}, {"n": 2}]

    in_virtual_time(scenario)


def test_a_loop_that_was_closed_without_a_stop_blocks_no_hop() -> None:
    router = Own("a")

    async def send(number: int) -> None:
        await router.send_message("d", {"n": number})

    async def last() -> None:
        await send(2)
        await asyncio.sleep(0.01)
        await router.stop()

    loop = asyncio.new_event_loop()
    router.add_route("d", "d", 1, [], True)
    loop.run_until_complete(send(1))
    loop.close()
    asyncio.run(last())
    assert router.sent == [{"n": 1}, {"n": 2}]


def test_an_overriding_transport_goes_on_after_a_stop_and_after_a_loop_that_ended_amid_a_send() -> None:
    class Slow(Own):
        async def _send_to_peer(self, peer_id: str, message: dict[str, Any]) -> bool:
            await asyncio.sleep(0.01)
            return await super()._send_to_peer(peer_id, message)

    router = Slow("a")
    router.add_route("d", "d", 1, [], True)

    async def send(number: int, wait: float, *, stop: bool) -> None:
        await router.send_message("d", {"n": number})
        await asyncio.sleep(wait)
        if stop:
            await router.stop()

    asyncio.run(send(0, 0, stop=False))
    asyncio.run(send(1, 0, stop=True))
    asyncio.run(send(2, 0.2, stop=False))
    asyncio.run(send(3, 0.2, stop=True))
    assert router.sent == [{"n": number} for number in range(4)]


def test_a_cancelled_send_begins_again_only_after_the_last_turns_of_a_loop_that_ends() -> None:
    class Slow(Own):
        async def _send_to_peer(self, peer_id: str, message: dict[str, Any]) -> bool:
            await asyncio.sleep(0.5)
            return await super()._send_to_peer(peer_id, message)

    async def main(_clock: Any) -> None:
        router = Slow("a")
        router.add_route("d", "d", 1, [], True)
        await router.send_message("d", {"n": 1})
        await asyncio.sleep(0)
        (sending,) = asyncio.all_tasks() - {asyncio.current_task()}
        sending.cancel()
        await asyncio.sleep(0.1)
        assert asyncio.all_tasks() == {asyncio.current_task()}
        await asyncio.sleep(2)
        assert router.sent == [{"n": 1}]
        await router.stop()

    virtual_time.run(main)


def test_a_send_that_was_cancelled_on_a_loop_that_stays_open_goes_on_at_the_next_start() -> None:
    router = Own("a")
    router.add_route("d", "d", 1, [], True)

    async def first() -> None:
        with patch.object(router, "_send_to_peer", side_effect=asyncio.CancelledError) as send:
            await router.send_message("d", {"n": 1})
            await until(lambda: send.called)
            await router.send_message("d", {"n": 2})

    async def second() -> None:
        async with router:
            await until(lambda: router.sent == [{"n": 1}, {"n": 2}])

    with closing(asyncio.new_event_loop()) as loop:
        loop.run_until_complete(first())
        asyncio.run(second())


def test_what_has_gone_on_is_recorded_after_a_stop_at_the_wrong_moment(tmp_path: Path) -> None:
    async def main() -> None:
        async with PersistentOfflineQueue(str(tmp_path / "hops.db")) as queue, Nodes() as nodes:
            await nodes.add("b")
            a = await nodes.add("a", queue=queue)
            a.add_route("b", "b", 1, [], True)
            message_id = await a.send_message("b", {})
            a._forwarding.take_one(message_id)
            a._forwarding.settle("b", [message_id], ["accepted"])
            a._submitter.report_outcomes()
            await a.stop()
            await start_again(nodes, "a")
            await a.send_message("b", {})
            for _ in range(200):
                await asyncio.sleep(0.01)
                if (await queue.get_stats()).pending == 0:
                    break
            assert (await queue.get_stats()).pending == 0

    asyncio.run(main())


def test_a_start_waits_for_the_stop_before_it() -> None:
    async def scenario(nodes: Nodes) -> None:
        a, _ = await nodes.line("a", "b")
        nodes.wires["a"].delay = 1
        await a.send_message("b", {})
        await asyncio.sleep(0.1)
        stopping = asyncio.ensure_future(a.stop())
        await asyncio.sleep(0)
        await a.start()
        await stopping
        assert a._sender.transport is not None
        assert a._dispatcher.running

    in_virtual_time(scenario)


def test_a_loop_that_ends_at_the_first_step_of_a_stop_blocks_no_start() -> None:
    router = MultiHopRouter("a")

    async def main(*, stop_at_once: bool) -> None:
        await asyncio.wait_for(asyncio.gather(router.start(), router.start()), 5)
        stopping = asyncio.ensure_future(router.stop())
        if not stop_at_once:
            await stopping

    asyncio.run(main(stop_at_once=True))
    asyncio.run(main(stop_at_once=False))


def test_a_cancelled_error_of_an_overriding_transport_does_not_hold_up_its_hop() -> None:
    class Cancelled(Own):
        async def _send_to_peer(self, peer_id: str, message: dict[str, Any]) -> bool:
            if len(self.sent) == 1 and not self.failed:
                self.failed = True
                raise asyncio.CancelledError
            return await super()._send_to_peer(peer_id, message)

    async def scenario(_: Nodes) -> None:
        router = Cancelled("a")
        router.failed = False
        router.add_route("d", "d", 1, [], True)
        for number in range(2):
            await router.send_message("d", {"n": number})
            await asyncio.sleep(2)
        assert router.sent == [{"n": 0}, {"n": 1}]
        await router.stop()

    in_virtual_time(scenario)


@pytest.mark.slow
async def test_what_is_sent_after_an_overriding_transport_was_taken_away_waits_for_a_start() -> None:
    async with Nodes() as nodes:
        a, b = await nodes.line("a", "b")
        got = collector(b)
        await a.stop()
        with patch.object(a, "_send_to_peer", AsyncMock(return_value=True)) as sent:
            await a.send_message("b", {"n": 1})
            await asyncio.sleep(0.1)
        await a.send_message("b", {"n": 2})
        with patch.object(a._dispatcher, "wake", wraps=a._dispatcher.wake) as woken:
            await asyncio.sleep(0.1)
        assert woken.call_count < 5
        await start_again(nodes, "a")
        await until(lambda: got == [{"n": 2}])
        assert sent.await_count == 1


def test_a_handler_may_stop_its_router() -> None:
    async def scenario(nodes: Nodes) -> None:
        _, b = await nodes.line("a", "b")
        stopped = asyncio.Event()

        async def stop(_: Any) -> None:
            try:
                await asyncio.sleep(1)
            finally:
                await b.stop()
                stopped.set()

        b.register_handler("default", stop)
        b._dispatcher.spawn(b._receive_one("a", forwarded(to="b")))
        await asyncio.sleep(0.1)
        await asyncio.wait_for(b.stop(), 5)
        assert stopped.is_set()

    in_virtual_time(scenario)


def test_a_message_that_was_being_sent_for_the_last_time_at_the_end_is_sent_again(tmp_path: Path) -> None:
    class Hanging(Own):
        async def _send_to_peer(self, peer_id: str, message: dict[str, Any]) -> bool:
            return await asyncio.sleep(10, False)

    async def main() -> None:
        path = str(tmp_path / "hops.json")
        router = Hanging("a", path, max_retries=1)
        router.add_route("d", "d", 1, [], True)
        await router.start()
        await router.send_message("d", {"n": 1})
        await asyncio.sleep(0.05)
        await router.stop()
        again = Own("a", path)
        again.add_route("d", "d", 1, [], True)
        await asyncio.sleep(0.1)
        assert again.sent == [{"n": 1}]
        await again.stop()

    asyncio.run(main())


def test_a_stop_ends_everything_though_whoever_waits_for_it_is_cancelled(tmp_path: Path) -> None:
    async def main() -> None:
        b = MultiHopRouter("b", str(tmp_path / "hops.json"), save_on_stop_only=True)
        await b.start()

        async def stop(_: Any) -> None:
            await asyncio.wait_for(b.stop(), 5)

        b.register_handler("default", stop)
        await asyncio.wait([b._dispatcher.spawn(b._receive_one("a", forwarded(to="b")))])
        await b.start()
        assert (tmp_path / "hops.json").exists()
        transport, closed = b._sender.transport, asyncio.Event()
        transport.close = lambda: asyncio.sleep(0, closed.set())
        stopping = asyncio.ensure_future(b.stop())
        await asyncio.sleep(0)
        stopping.cancel()
        await b.start()
        assert closed.is_set()
        assert b._sender.transport is not transport
        await b.stop()

    asyncio.run(main())


def test_a_confirmation_outlives_the_loop_of_one_that_waited() -> None:
    async def scenario(nodes: Nodes) -> None:
        a, _ = await nodes.line("a", "b")
        nodes.wires["a"].away.add("b")
        first, second = [(await a.send_message_ex("b", {}, 5)).confirmation for _ in range(2)]

        def wait_elsewhere() -> None:
            loop = asyncio.new_event_loop()
            waiting = loop.create_task(_result_of(first))
            loop.run_until_complete(asyncio.sleep(0))
            loop.close()
            waiting._log_destroy_pending = False  # type: ignore[attr-defined]

        thread = threading.Thread(target=wait_elsewhere)
        thread.start()
        thread.join()
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(_result_of(first), 0.1)
        assert len(first._waiting) == 1
        assert await asyncio.wait_for(second, 10) is False
        assert first.delivered is False

    in_virtual_time(scenario)


async def _result_of(confirmation: Any) -> Any:
    return await confirmation


def test_an_overriding_transport_needs_no_loop_for_its_routes() -> None:
    router = Own("a")
    router.add_route("d", "d", 1, [], True)

    async def main() -> None:
        await router.send_message("d", {"n": 1})
        await asyncio.sleep(0.01)

    asyncio.run(main())
    assert router.sent == [{"n": 1}]


def test_after_a_restart_a_message_has_a_number_that_nodes_on_the_way_do_not_know(tmp_path: Path) -> None:
    async def main() -> None:
        async with PersistentOfflineQueue(str(tmp_path / "hops.db")) as queue, Nodes() as nodes:
            relay = await nodes.add("b")
            relay.add_route("c", "c", 1, [], True)
            nodes.wires["b"].delay = 3600
            for name in ("a", "a"):
                a = await nodes.add(name, queue=queue)
                a.add_route("c", "b", 2, [])
                if not nodes.wires["b"].sent:
                    await a.send_message_ex("c", {})
                await asyncio.sleep(0.1)
                await a.stop()
            assert relay.get_stats()["dropped_duplicate"] == 0
            assert relay.get_stats()["queue_size"] == 2

    asyncio.run(main())


def test_a_relay_knows_after_a_restart_what_it_handed_on(tmp_path: Path) -> None:
    async def main() -> None:
        results = []
        async with PersistentOfflineQueue(str(tmp_path / "hops.db")) as queue, Nodes() as nodes:
            got = collector(await nodes.add("d"))
            for _ in range(2):
                b = await nodes.add("b", queue=queue)
                b.add_route("d", "d", 1, [], True)
                results.append(await b._receive_one("a", forwarded()))
                await asyncio.sleep(0.1)
                await b.stop()
                assert (await queue.get_stats()).delivered == 1
        assert results == ["queued", "duplicate"]
        assert got == [{"n": 1}]

    asyncio.run(main())


def test_what_comes_for_others_after_the_end_stays_with_its_sender() -> None:
    async def scenario(nodes: Nodes) -> None:
        b, c = await nodes.line("b", "c")
        got = collector(c)
        await b.stop()
        assert await b._receive_one("a", forwarded(to="c")) == "queue_full"
        assert b.get_stats()["queue_size"] == 0
        await start_again(nodes, "b")
        assert await b._receive_one("a", forwarded(to="c")) == "queued"
        await asyncio.sleep(0.1)
        assert got == [{"n": 1}]

    in_virtual_time(scenario)


async def test_a_confirmation_may_come_while_another_thread_begins_to_wait_for_it() -> None:
    def create_future() -> asyncio.Future[bool]:
        confirmation.settle(True, None)
        return asyncio.Future()

    confirmation = DeliveryConfirmation()
    with patch.object(asyncio.get_running_loop(), "create_future", create_future), pytest.raises(StopIteration) as end:
        next(confirmation.__await__())
    assert end.value.value is True


def test_a_forked_child_can_start_its_copy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    writing = threading.Event()

    def write_slowly(_file: HopFile, _text: bytes) -> None:
        writing.set()
        time.sleep(0.2)

    async def main() -> None:
        router = MultiHopRouter("a", str(tmp_path / "hops.json"), resolver=lambda _: None, save_delay=0.01)
        router.add_route("d", "d", 1, [], True)
        await router.start()
        await until(writing.is_set)
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", DeprecationWarning)  # Python warns of threads
            child = os.fork()
        if child == 0:
            sent = False
            try:
                asyncio._set_running_loop(None)
                sent = asyncio.new_event_loop().run_until_complete(asyncio.wait_for(_sends(router), 20))
            finally:
                os._exit(not sent)
        _, status = await asyncio.to_thread(os.waitpid, child, 0)
        assert os.waitstatus_to_exitcode(status) == 0
        await router.stop()

    monkeypatch.setattr(HopFile, "_write", write_slowly)
    asyncio.run(main())


async def _sends(router: MultiHopRouter) -> bool:
    """Whether the router, started anew, sends what it is given."""
    await router.start()
    router._sender.transport = wire = Wire("a", {})  # type: ignore[assignment]
    await router.send_message("d", {})
    await asyncio.sleep(0.1)
    await router.stop()
    return bool(wire.sent)


async def test_a_backlog_is_saved_and_loaded_in_slices(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("peercore.multi_hop.file._SLICE_S", -1)  # one message a slice
    path = str(tmp_path / "hops.json")
    router = MultiHopRouter("a", path)
    router.add_route("d", "d", 1, [], True)
    sent = [await router.send_message("d", {"n": number}) for number in range(50)]
    stopping, turns = asyncio.ensure_future(router.stop()), 0
    with patch.object(HopFile, "_keep_backup", lambda _: seen.append(turns)):
        seen: list[int] = []
        while not stopping.done():
            turns += 1
            await asyncio.sleep(0)
    assert seen[0] >= 50

    await MultiHopRouter("a", path).stop()  # must not save the part that it has read
    assert MultiHopRouter("a", path).get_stats()["queue_size"] == 50
    again = MultiHopRouter("a", path)
    assert len(again._forwarding.message_ids()) == 1
    again.add_route("d", "d", 1, [], True)
    sent.append(await again.send_message("d", {}))
    assert list(again._message_queue) == sent


async def test_what_is_beyond_the_limits_for_others_is_read_back(tmp_path: Path) -> None:
    path, far = str(tmp_path / "hops.json"), "d" * 600
    router = MultiHopRouter("b", path)
    for destination in ("d", far):
        router.add_route(destination, "c", 2, ["c", destination])
    await router.send_message(far, {})
    await router.handle_incoming_message("a", forwarded("long", "d", path=[f"n{number}" for number in range(64)]))
    await router.stop()
    assert len(MultiHopRouter("b", path)._message_queue) == 2


@pytest.mark.parametrize("options", [{}, {"trace": 1}], ids=["native", "python"])
async def test_a_payload_is_a_value_error_at_any_excessive_depth(options: dict[str, Any]) -> None:
    router, payload = MultiHopRouter("a", **options), {}
    router.add_route("d", "d", 1, [], True)
    for _ in range(100_000):
        payload = {"k": payload}
    with pytest.raises(ValueError, match="nested"):
        await router.send_message("d", payload)
