"""Sends to agents that only the registry knows, while the application uses the peer service's `peers`."""

import asyncio
import contextlib
import copy
import json
from dataclasses import dataclass
from types import SimpleNamespace

import pytest
from router_peers import router_for

CONFIGURED = {"a": "http://a", "b": "http://b"}


class Wire:
    """Holds every send until `opened` is set. Only the addresses in `working` accept messages."""

    def __init__(self):
        self.working = {"http://new", "http://other"}
        self.posts = 0
        self.busy = asyncio.Event()
        self.opened = asyncio.Event()

    async def post(self, look_up):
        look_up()
        self.posts += 1
        self.busy.set()
        await self.opened.wait()
        return look_up() in self.working  # as a retry looks the address up again


class Plain:
    def __init__(self, peers, wire):
        self.peers = peers
        self.wire = wire

    async def send_message(self, peer, message_type, payload):
        return peer in self.peers and await self.wire.post(lambda: self.peers[peer])


class TakesAddress(Plain):
    async def send_message(self, peer, message_type, payload, registry_address=None):
        return await self.wire.post(lambda: registry_address or self.peers[peer])


class UnrelatedAddress(Plain):
    async def send_message(self, peer, message_type, payload, address="reply-to"):
        return address == "reply-to" and await super().send_message(peer, message_type, payload)


class WithWorkerThread(Plain):
    async def send_message(self, peer, message_type, payload):
        if peer not in self.peers:
            return False
        address = await asyncio.get_running_loop().run_in_executor(None, self.peers.get, peer)
        return await self.wire.post(lambda: address)


class ReadOnlyProperty:
    def __init__(self, peers, wire):
        self._peers = peers
        self.wire = wire

    peers = property(lambda self: self._peers)

    async def send_message(self, peer, message_type, payload):
        return await self.wire.post(lambda: self._peers[peer])


@dataclass(frozen=True, slots=True)
class Frozen:
    peers: dict
    wire: Wire
    send_message = Plain.send_message


class Wrapper:
    def __init__(self, peers, wire):
        self.inner = Plain(peers, wire)
        self.peers = peers

    async def send_message(self, *arguments):
        return await asyncio.create_task(self.inner.send_message(*arguments))


def class_attribute(peers, wire):
    return type("Service", (), {"peers": peers, "wire": wire, "send_message": Plain.send_message})()


def closure(table, wire):
    return SimpleNamespace(peers=table, send_message=lambda peer, *_: wire.post(lambda: table[peer]))


class Snapshot(Plain):
    async def send_message(self, peer, message_type, payload):
        return peer in self.peers.keys() and await self.wire.post(lambda: dict(self.peers)[peer])  # noqa: SIM118


class SavedLookup(Plain):
    def __init__(self, peers, wire):
        super().__init__(peers, wire)
        self.resolve = peers.get

    async def send_message(self, peer, message_type, payload):
        return peer in self.peers and await self.wire.post(lambda: self.resolve(peer))


TABLE = {}


class GlobalInSubtask(Plain):
    async def send_message(self, peer, message_type, payload):
        return await asyncio.create_task(self.wire.post(lambda: TABLE[peer]))


class WorkerRepeatsTheTest(Plain):
    attempts = 0

    async def send_message(self, peer, message_type, payload):
        self.attempts += 1
        loop = asyncio.get_running_loop()
        return peer in self.peers and await loop.run_in_executor(None, lambda: peer in self.peers)


class WaitsBeforeLookup(Plain):
    async def send_message(self, peer, message_type, payload):
        await self.wire.post(lambda: None)
        return self.peers[peer] in self.wire.working


KINDS = [
    Plain,
    TakesAddress,
    UnrelatedAddress,
    WithWorkerThread,
    ReadOnlyProperty,
    Frozen,
    Wrapper,
    class_attribute,
    closure,
]
every_kind = pytest.mark.parametrize("kind", KINDS)


@pytest.fixture
def setup(kind):
    peers, wire = dict(CONFIGURED), Wire()
    service = kind(peers, wire)
    return SimpleNamespace(peers=peers, wire=wire, service=service, router=router_for(service, "new"))


async def begin_send(setup, strategy="multicast"):
    setup.wire.busy.clear()
    task = asyncio.ensure_future(setup.router.route_message({}, strategy, capability="cap"))
    await asyncio.wait_for(setup.wire.busy.wait(), 5)
    return task


@contextlib.asynccontextmanager
async def sending(setup, strategy="multicast"):
    """Run the block while a send to the agent is suspended, and check that the message arrives afterwards."""
    task = await begin_send(setup, strategy)
    yield
    setup.wire.opened.set()
    assert (await task).recipients == ["new"]


@every_kind
@pytest.mark.parametrize("strategy", ["multicast", "anycast"])
async def test_loops_that_overlap_a_send_see_the_configured_peers(setup, strategy):
    earlier = iter(setup.service.peers)
    assert next(earlier) == "a"
    async with sending(setup, strategy):
        assert list(earlier) == ["b"]
        later = iter(setup.service.peers.items())
        assert next(later) == ("a", "http://a")
    assert list(later) == [("b", "http://b")]
    assert setup.service.peers is setup.peers
    assert setup.peers == CONFIGURED


@pytest.mark.parametrize("kind", [kind for kind in KINDS if kind is not closure])
async def test_a_loop_skips_no_peer_of_a_dict_from_which_one_was_removed(setup):
    setup.peers["c"] = "http://c"
    del setup.peers["a"]  # the next resize closes the gap, which moves the entries under a running loop
    loop = iter(setup.peers)
    assert next(loop) == "b"
    for _ in range(10):
        async with sending(setup):
            pass
    assert list(loop) == ["c"]


@every_kind
async def test_changes_during_a_send_are_kept(setup):
    async with sending(setup):
        setup.service.peers["c"] = "http://c"
        setup.service.peers.update(d="http://d")
        del setup.service.peers["a"]
        setup.peers["e"] = "http://e"  # through a reference from before the send
        kept = setup.service.peers
        assert kept["e"] == "http://e"
    kept["f"] = "http://f"
    assert setup.service.peers == {peer: f"http://{peer}" for peer in "bcdef"}


@pytest.mark.parametrize("kind", [Plain, TakesAddress, Wrapper])
@pytest.mark.parametrize("test", ["in", "get", "setdefault"])
async def test_the_application_can_add_the_recipient_if_it_is_missing(setup, test):
    async with sending(setup):
        peers = setup.service.peers
        if test == "setdefault":
            peers.setdefault("new", "http://other")
        elif "new" not in peers if test == "in" else peers.get("new") is None:
            peers["new"] = "http://other"
    assert setup.service.peers == CONFIGURED | {"new": "http://other"}


@pytest.mark.parametrize("kind", [Plain])
async def test_a_dict_that_the_application_assigns_during_a_send_stays(setup):
    first = await begin_send(setup)
    assigned = setup.service.peers = setup.service.peers | {"c": "http://c"}
    async with sending(setup):
        pass
    await first
    assert setup.service.peers is assigned
    assert assigned == CONFIGURED | {"c": "http://c"}


@pytest.mark.parametrize("kind", [WaitsBeforeLookup])
async def test_a_send_arrives_if_the_application_assigns_a_dict_before_the_lookup(setup):
    async with sending(setup):
        setup.service.peers = {peer: address for peer, address in setup.service.peers.items() if peer != "a"}
    assert setup.service.peers == {"b": "http://b"}


@pytest.mark.parametrize("kind", [Snapshot, SavedLookup, GlobalInSubtask])
async def test_a_send_finds_the_address_by_other_ways_than_a_lookup_in_the_attribute(setup, monkeypatch):
    monkeypatch.setitem(globals(), "TABLE", setup.peers)
    for _ in range(2):
        setup.wire.opened.clear()
        async with sending(setup):
            assert setup.service.peers == setup.peers == CONFIGURED
    assert TABLE is setup.peers


@pytest.mark.parametrize("kind", [WorkerRepeatsTheTest])
async def test_a_worker_that_repeats_the_lookup_costs_one_retry(setup, caplog):
    for _ in range(3):
        assert (await setup.router.route_message({}, "multicast", capability="cap")).recipients == ["new"]
    assert setup.service.attempts == 4
    assert caplog.text.count("registry_address") == 1


@pytest.mark.parametrize("kind", [Plain, WithWorkerThread, WaitsBeforeLookup])
async def test_a_handler_that_tests_for_the_recipient_causes_no_repeat(setup, caplog):
    setup.wire.working.clear()  # the send fails, as after a timeout
    task = await begin_send(setup)
    _ = "new" in setup.service.peers
    setup.wire.opened.set()
    assert not (await task).success
    assert setup.wire.posts == 1
    assert "registry_address" not in caplog.text


async def test_repeats_are_logged_once(caplog):
    peers, sent = dict(CONFIGURED), []

    async def send_message(peer, message_type, payload):
        sent.append(peer)
        await asyncio.sleep(0)
        return False

    router = router_for(SimpleNamespace(peers=peers, send_message=send_message), "new")
    for _ in range(2):
        await router.route_message({}, "multicast", capability="cap")
    assert len(sent) == 4
    assert caplog.text.count("Repeating a failed send to new") == 1


@pytest.mark.parametrize("kind", [Plain])
async def test_the_peers_can_be_copied_and_serialized_during_a_send(setup):
    async with sending(setup):
        peers = setup.service.peers
        peers["c"] = "http://c"
        for each in (peers.copy(), dict(peers), {**peers}, copy.deepcopy(peers), json.loads(json.dumps(peers))):
            assert (type(each), each) == (dict, CONFIGURED | {"c": "http://c"})


@every_kind
async def test_cancelled_sends_of_two_routers_leave_the_service_as_it_was(setup):
    first = await begin_send(setup)
    setup.router = router_for(setup.service, "other")
    second = await begin_send(setup)
    for task in (first, second):
        task.cancel()
        await asyncio.wait([task])
        assert task.cancelled()
    assert setup.service.peers is setup.peers
    assert setup.peers == CONFIGURED


@every_kind
async def test_a_peer_that_has_moved_keeps_the_address_that_worked(setup):
    setup.peers["new"] = "http://old"
    async with sending(setup):
        pass
    assert setup.peers == CONFIGURED | {"new": "http://new"}


@every_kind
@pytest.mark.parametrize("attempt", ["first", "second"])
@pytest.mark.parametrize("works", [False, True])
@pytest.mark.parametrize("chosen", ["http://proxy", "http://new", None])
async def test_following_a_peer_never_undoes_a_change_by_the_application(setup, attempt, works, chosen):
    setup.peers["new"] = "http://old"
    setup.wire.working = {"http://new"} if works else set()
    task = await begin_send(setup)
    if attempt == "second":
        setup.wire.busy.clear()
        setup.wire.opened.set()
        setup.wire.opened.clear()
        await asyncio.wait_for(setup.wire.busy.wait(), 5)
    if chosen is None:
        del setup.service.peers["new"]
    else:
        setup.service.peers["new"] = chosen
    setup.wire.opened.set()
    await task
    assert setup.peers.get("new") == chosen


async def test_a_service_that_reads_a_saved_dict_from_another_task_finds_the_address():
    peers = dict(CONFIGURED)

    async def post(peer):
        await asyncio.sleep(0)
        return peers.get(peer) == "http://new"

    async def send_message(peer, message_type, payload):
        return await asyncio.create_task(post(peer))

    router = router_for(SimpleNamespace(peers=peers, send_message=send_message), "new")
    for concurrency in (1, 3):
        sends = [router.route_message({}, "multicast", capability="cap") for _ in range(concurrency)]
        assert [result.recipients for result in await asyncio.gather(*sends)] == [["new"]] * concurrency
        assert peers == CONFIGURED
