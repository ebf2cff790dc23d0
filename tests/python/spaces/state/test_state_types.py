"""Maps, sets, counters and their handlers, as a user sees them."""

import asyncio
import time

import pytest
from waiting import until

from peercore.mesh.spaces.state import Change, changes


async def meet(one, other):
    await one.pull_from(other)
    await other.pull_from(one)
    assert one.summary() == other.summary()


async def test_a_map_is_a_mutable_mapping_of_copies(ann):
    owners = ann.map("owners")
    owners.update({"b": [1], "ä": None, "": 2**80})
    owners["b"].append(2)
    assert list(owners.items()) == [("", 2**80), ("b", [1]), ("ä", None)]
    assert 7 not in owners
    assert "\ud800" not in owners
    assert owners.popitem() == ("", 2**80)
    with pytest.raises(KeyError):
        del owners[""]
    for _ in owners.values():
        owners.clear()
    assert owners == ann.names() == {}
    assert ann.frame.size == 0


async def test_a_set_is_a_mutable_set(ann):
    todo = ann.set("todo")
    todo |= {"a", "b"}
    todo.discard("c")
    assert todo | {"c"} == {"a", "b", "c"}
    assert [todo.pop(), todo.pop()] == ["a", "b"]
    with pytest.raises(KeyError):
        todo.pop()


async def test_a_refused_write_changes_nothing(ann):
    for key, value in [(1, 1), (b"k", 1), ("k", object())]:
        with pytest.raises(TypeError):
            ann.map("m")[key] = value
    for key, value in [("k", bytes(1 << 20)), ("k" * 70_000, 1), ("\ud800", 1)]:
        with pytest.raises(ValueError, match=r"limit|surrogate"):
            ann.map("m")[key] = value
    with pytest.raises(TypeError):
        ann.counter("c").add(0.5)
    assert (ann.news(), ann.frame.size) == ([], 0)


async def test_a_name_has_one_type_while_it_has_content(ann):
    early = ann.set("x")
    ann.map("x")["k"] = 1
    for use in (lambda: early.add("k"), lambda: ann.counter("x")):
        with pytest.raises(ValueError, match="'x' is a map"):
            use()
    ann.map("x").clear()
    early.add("k")
    assert ann.names() == {"x": "set"}


async def test_concurrent_types_of_one_name_both_stay(ann, ben):
    ann.map("x")["k"] = 1
    ben.counter("x").add(2)
    await meet(ann, ben)
    assert (ben.map("x"), ann.counter("x").value) == ({"k": 1}, 2)


async def test_the_clock_orders_only_concurrent_writes(ann, ben, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(time, "time", lambda: 2e11)
        ann.map("m")["k"] = "future"
    ben.map("m")["k"] = "concurrent"
    await meet(ann, ben)
    assert ben.map("m")["k"] == "future"
    ben.map("m")["k"] = "later"
    await meet(ann, ben)
    assert ann.map("m")["k"] == "later"


async def test_a_pending_remove_spares_an_add_that_arrives_after_it(ann, ben):
    ann.set("s").add("x")
    ben.take(*ann.news())
    ann.set("s").add("x")
    ben.set("s").remove("x")
    ben.take(*ann.news())
    ann.take(*ben.news())
    assert ann.set("s") == ben.set("s") == {"x"}


async def test_handlers_get_local_and_remote_changes(ann, ben):
    local, remote = [], []
    ann.on_change(local.append)
    ben.on_change(remote.append)
    for write in (lambda: ann.set("s").add("x"), ann.set("s").clear, ann.counter("c").add, ann.counter("c").add):
        write()
        ben.take(*ann.news())
    await until(lambda: len(local) == len(remote) == 4)
    assert local == remote
    assert remote == [
        Change("set", "s", "x", True, False, "ann"),
        Change("set", "s", "x", None, True, "ann"),
        Change("counter", "c", None, 1, False, "ann"),
        Change("counter", "c", None, 2, False, "ann"),
    ]
    ann.counter("c").add()
    ann.off_change(local.append)
    await ann.flush()
    assert local == remote


async def test_catching_up_through_a_third_member_reports_each_keys_latest(ann, ben, cat):
    ann.map("m").update(same=0, changed=0, deleted=0)
    await cat.pull_from(ann)
    del ann.map("m")["deleted"]
    for value in range(5):
        ann.map("m")["changed"] = value
        await ben.pull_from(ann)
    cat.on_change((seen := []).append)
    await cat.pull_from(ben)
    await until(lambda: seen)
    assert [(c.key, c.value, c.author) for c in seen] == [("changed", 4, "ann"), ("deleted", None, None)]


@pytest.mark.parametrize("error", [RuntimeError, asyncio.CancelledError])
async def test_a_handler_that_raises_gets_the_next_change(ann, error):
    seen = []

    @ann.on_change
    async def fail(change):
        seen.append(change.key)
        raise error

    ann.map("m").update(a=1, b=2)
    await until(lambda: seen == ["a", "b"])


async def test_a_handler_that_hangs_delays_no_other_and_gets_the_latest(ann, monkeypatch):
    monkeypatch.setattr(changes, "_MAX_BACKLOG_BYTES", 2000)
    slow, quick, go_on = [], [], asyncio.Event()

    @ann.on_change
    async def hang(change):
        await go_on.wait()
        slow.append(change.value)

    ann.on_change(quick.append)
    for value in range(100):
        ann.map("m")["k"] = value
        await asyncio.sleep(0)
    await until(lambda: len(quick) == 100)
    go_on.set()
    await until(lambda: 99 in slow)
    assert len(slow) == 100 - ann.frame.counts["changes_skipped"] < 12
