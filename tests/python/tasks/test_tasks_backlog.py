"""Which jobs a worker gets, and how a job is sent and stored."""

import random

import pytest

from peercore import cbor
from peercore.mesh.tasks.backlog import Backlog
from peercore.mesh.tasks.job_state import JobState, Placement, Spec
from peercore.mesh.tasks.room import Room
from peercore.mesh.tasks.store import Record
from peercore.mesh.tasks.wire import RunRequest

CAPACITY = Room({"A.process": 1, "B.process": 1}, {"gpu": 2})


def suits(lane):
    return lane.suits(["worker"], CAPACITY)


def queue(backlog, number, kind="A", **options):
    job = JobState(str(number), kind, Spec(b"\xa0", **options))
    job.number = number
    backlog.add(job)
    return job


@pytest.mark.parametrize("seed", range(5))
def test_choices_are_those_of_a_sorted_list(seed):
    rng, backlog, model = random.Random(seed), Backlog(), []
    for number in range(300):
        options = {"priority": rng.randint(1, 3), "needs": {"gpu": rng.choice((0, 1, 3))}}
        model.append(queue(backlog, number, rng.choice("ABC"), **options))
        backlog.discard(job := rng.choice(model))
        (backlog.add if rng.random() < 0.7 else model.remove)(job)
        if number % 10 == 0:
            free, expected = {name: rng.randint(0, 2) for name in ("A", "B", "gpu")}, []
            room = Room({"A.process": free["A"], "B.process": free["B"]}, {"gpu": free["gpu"]})
            for job in sorted(model, key=lambda job: (job.spec.priority, job.number)):
                if free.get(job.kind) and job.spec.needs["gpu"] <= free["gpu"]:
                    free[job.kind] -= 1
                    free["gpu"] -= job.spec.needs["gpu"]
                    expected.append(job)
                    model.remove(job)
            assert backlog.choose(suits, room, 99, 0).jobs == expected


def test_a_large_job_claims_room_for_ever_longer_but_never_for_good():
    backlog, claimed_at = Backlog(), []
    queue(backlog, 0, needs={"gpu": 2})
    for now in range(60):
        queue(backlog, now + 1, needs={"gpu": 1})
        choice = backlog.choose(suits, Room({"A.process": 5}, {"gpu": 1}, False), 99, now)
        assert bool(choice.jobs) != (choice.claim == ["gpu"])
        claimed_at += [now] * (not choice.jobs)
    assert claimed_at == [*range(3), *range(10, 15), *range(30, 40)]


def test_a_clock_that_was_set_back_adds_at_most_the_delay():
    job = queue(Backlog(), 0)
    job.postpone(5)
    job.due_at += 86400
    assert job.remaining_delay() == 5


@pytest.mark.parametrize(
    ("retry_delay", "delays"), [(None, [0.25, 0.5, 1]), (0, [0, 0]), (120, [120, 240, 300, 300]), (500, [500, 500])]
)
def test_the_backoff_doubles_up_to_its_limit(retry_delay, delays):
    job = queue(Backlog(), 0, retry_delay=retry_delay)
    for attempt, delay in enumerate(delays, 1):
        job.count_failure("worker", attempt, now=0)
        assert job.delay == pytest.approx(delay, rel=0.2)


def test_a_job_of_format_1_is_read_and_written():
    spec = bytes.fromhex("88 01 41a0 05 03 f6 a16367707501 816161 f5")
    state = bytes.fromhex("88 07 01 01 8102 00 00 816177 836170417203")
    job = JobState.read(Record("b", "A", spec, "running", state))
    assert job.spec == Spec(b"\xa0", 5, 3, None, {"gpu": 1}, ["a"], True)
    assert (job.key(), job.deaths, job.allowed, job.placement) == (("b", 7, 3), [2], {"w"}, Placement("p", b"r", 3))
    assert (job.spec.encode(), job.record().state) == (spec, state)
    later = JobState.read(
        Record("b", "A", b"\x89%b\0" % spec[1:], "running", b"\x8a%b\x84apAr\3\0\xf6\0" % state[1:-6])
    )
    assert (later.spec, later.record().state) == (job.spec, state), "appended fields are left out"
    signed = JobState.read(Record("b", "A", spec, "running", state, extra=bytes.fromhex("82 82417280 6174")))
    assert signed.spec == job.spec._replace(signature=[b"r", []], trace="t")
    named = JobState.read(
        Record("b", "A", spec, "running", state, extra=bytes.fromhex("87 82417280 6174 f5 616d f6 f6 00"))
    )
    assert named.spec == signed.spec._replace(has_worker_list=True, origin="m")
    assert (named.spec.encode(), named.spec.encode_extra()) == (spec, bytes.fromhex("84 82417280 6174 f5 616d"))
    extra = bytes.fromhex("85 f6 f6 f6 616d fb3ff199999999999a")
    delayed = JobState.read(Record("b", "A", spec, "running", state, extra=extra))
    assert delayed.spec == job.spec._replace(origin="m", retry_delay=1.1)
    assert delayed.spec.encode_extra() == extra
    with_output = b"\x89" + state[1:] + bytes.fromhex("85 6170 4172 03 00 09")
    record = Record("b", "A+keyed", spec, "running", with_output, extra=bytes.fromhex("86 f6 f6 f6 f6 f6 616b"))
    turn = JobState.read(record)
    assert (turn.kind, turn.spec.key, turn.output) == ("A", "k", ("p", b"r", 3, 0, 9))
    assert turn.record(has_spec=True) == record._replace(key="k")
    with pytest.raises(ValueError, match="format 2"):
        JobState.read(Record("b", "A", b"\x81\x02"))
    with pytest.raises(ValueError, match="a state of 8 fields, got 1"):
        job.load(Record("b", "A", spec, "running", b"\x81\x07"))


def test_a_run_request_keeps_its_order_on_the_wire():
    values = [["b", 7, 3], "A.process", {"gpu": 1}, False, 1.5, b"\xa0", [b"\x01"], [b"r", []], "t", "m"]
    request = RunRequest(
        key=("b", 7, 3),
        route="A.process",
        needs={"gpu": 1},
        is_alone=False,
        timeout=1.5,
        fields=b"\xa0",
        inputs=[b"\x01"],
        signature=[b"r", []],
        trace="t",
        origin="m",
    )
    assert cbor.encode(request) == cbor.encode(values)
    assert RunRequest.from_wire([*values, "from a later release"]) == request
    with pytest.raises(ValueError, match="malformed item"):
        RunRequest.from_wire(values[:-1])
