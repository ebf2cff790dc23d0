"""The ledger of the mesh's soak: stories that balance, and one that does not for each promise."""

from __future__ import annotations

import copy
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from tests.soak.mesh.growth import Rest, growth
from tests.soak.mesh.holdings import Holdings
from tests.soak.mesh.ledger import MeshLedger
from tests.soak.mesh.team import Team

MEMBERS = "ann", "bea", "cal"


def ledger_of(story):
    """A line is `MEMBER LIFE` and a line of its journal, or a call of the run such as `remove bea`."""
    ledger = MeshLedger()
    for name in MEMBERS:
        ledger.join(name)
    for first, second, *rest in map(str.split, filter(None, story.split(";"))):
        if second.isdigit():
            ledger.note(first, int(second), *rest)
        else:
            getattr(ledger, first)(second, *map(float, rest))
    return ledger


def sent(way, number, to, owed="", at=100):
    return f"ann 0 + {way} ann.0.{number} {at} {to}; ann 0 = {way} ann.0.{number} {at} {owed};"


def arrived(way, *numbers, at="bea 0"):
    return "".join(f"{at} < {way} ann.0.{number};" for number in numbers)


def failed_call(to):
    return f"ann 0 + call ann.0.1 100 {to}; ann 0 ? call ann.0.1 105 timed out;"


TWO_MAILS = sent("mail", 1, "bea") + sent("mail", 2, "bea")
TWO_IN_GROUP = sent("group", 1, "*", "bea") + sent("group", 2, "*", "bea")
SUBSCRIBED = "bea 0 * topic - 0;"
TWO_IN_TOPIC = SUBSCRIBED + sent("topic", 1, "*") + sent("topic", 2, "*")
EVENT = sent("event", 1, "*") + arrived("event", 1) + arrived("event", 1, at="ann 0")
HELD_BY_CAL = arrived("topic", 1, at="cal 0")
REMOVAL = "ann 0 @ roster - 0 ann bea; cal 0 @ roster - 0 cal bea; remove bea; ann 0 @ roster - 50 ann;"
KNOWN_REMOVAL = REMOVAL + "cal 0 @ roster - 60 cal;"
MAIL_1, MAIL_2 = (sent("mail", number, "bea") for number in (1, 2))
HANDLED, AGAIN = TWO_MAILS + arrived("mail", 1, 2), arrived("mail", 2, at="bea 1")
GROUP_AGAIN = TWO_IN_GROUP + arrived("group", 1, 2) + "{};" + arrived("group", 2, at="bea 1")
EVENT_AGAIN = EVENT + arrived("event", 1, at="cal 0") + "{};" + arrived("event", 1, at="bea 1")
RAISED = "ann 0 + mail ann.0.1 100 bea; ann 0 ? mail ann.0.1 101 lost;"
BEAS_TASK = "bea 0 + task bea.0.1 1 bea; bea 0 = task bea.0.1 2;"
TASK, CRASH = sent("task", 1, "ann"), "bea 0 x task ann.0.1 101;"
BLAMED, DIED = (f"{TASK} ann 0 # task ann.0.1 102 {error};" for error in ("WorkerDied", "ProcessDied"))
SUBMIT = "cal 0 + shared cal.0.1 100 postgresql;"
SHARED, NOT_STORED = SUBMIT + "cal 0 = shared cal.0.1 100;", SUBMIT + "cal 0 ? shared cal.0.1 101 refused;"
AT_CAL, AT_DOT = "cal 0 # shared cal.0.1 105 done;", "dot 0 # shared cal.0.1 110 done;"
STORIES = {
    "mail in order": (TWO_MAILS + arrived("mail", 1, 2), ""),
    "the last mail again after a crash": (HANDLED + "crash bea 0;" + AGAIN, ""),
    "the last mail again after a clean restart": (HANDLED + AGAIN, "again without a cause"),
    "mail twice more after one crash": (HANDLED + "crash bea 0;" + AGAIN + arrived("mail", 2, at="bea 2"), "again"),
    "mail again after a later life's crash": (HANDLED + "crash bea 1;" + arrived("mail", 2, at="bea 2"), "again"),
    "older mail again after a crash": (HANDLED + "crash bea 0;" + arrived("mail", 1, at="bea 1"), "again"),
    "a group's last message again after a crash": (GROUP_AGAIN.format("crash bea 0"), ""),
    "a group's last message again after a clean restart": (GROUP_AGAIN.format(""), "again"),
    "an event again that was not acknowledged": (EVENT_AGAIN.format(""), ""),
    "an acknowledged event again": (EVENT_AGAIN.format("bea 0 ^ event ann.0.1; crash bea 0"), "again"),
    "mail late whose send has raised": (RAISED + MAIL_2 + arrived("mail", 2, 1), ""),
    "mail late, and a later send has raised": (MAIL_1 + RAISED.replace(".1", ".2") + arrived("mail", 2, 1), "order"),
    "mail twice whose send has raised": (RAISED + arrived("mail", 1) + arrived("mail", 1, at="bea 1"), "again"),
    "mail out of order": (TWO_MAILS + arrived("mail", 2, 1), "out of order"),
    "mail twice": (TWO_MAILS + arrived("mail", 1, 2, 2), "twice"),
    "mail lost": (TWO_MAILS + arrived("mail", 2), "lost"),
    "mail dropped with its receiver": (TWO_MAILS + "remove bea", ""),
    "mail lost, and another is removed": (TWO_MAILS + "remove cal", "lost"),
    "a group in order": (arrived("group", 1, 2) + TWO_IN_GROUP, ""),
    "a group out of order": (TWO_IN_GROUP + arrived("group", 2, 1), "out of order"),
    "a group again after a kill": (TWO_IN_GROUP + arrived("group", 1, 2) + arrived("group", 1, at="bea 1"), "order"),
    "a topic misses a subscriber": (TWO_IN_TOPIC + arrived("topic", 1), "to bea: lost"),
    "a topic misses a subscriber that has ended": (TWO_IN_TOPIC + "bea 1 * topic - 110", ""),
    "a topic misses a later subscriber": ("bea 0 * topic - 110;" + sent("topic", 1, "*"), ""),
    "a group misses a member": (sent("group", 1, "*", "bea cal") + arrived("group", 1), "to cal: lost"),
    "a topic anew after a restart": (TWO_IN_TOPIC + arrived("topic", 1, 2) + arrived("topic", 1, at="bea 1"), ""),
    "a topic out of order": (TWO_IN_TOPIC + arrived("topic", 2, 1), "out of order"),
    "a topic that nobody sent": (arrived("topic", 1), "never sent"),
    "an event on every copy": (EVENT + arrived("event", 1, at="cal 0"), ""),
    "an event not on every copy": (EVENT, "to cal: lost"),
    "an event that a newcomer lacks": (EVENT + arrived("event", 1, at="cal 0") + "join dot", "to dot: lost"),
    "a task that ends": (TASK + "ann 1 # task ann.0.1 102 done", ""),
    "a task that never ends": (TASK, "lost"),
    "a task that fails": (TASK + "ann 0 # task ann.0.1 102 ValueError stumbled", "failed with ValueError"),
    "a task that is blamed after four kills": (
        BLAMED + "crash bea 0 99; crash bea 1 101; crash bea 2 101; crash cal 0 101; crash cal 1 101",
        "after 4 kills",
    ),
    "a task that is blamed after five": (
        BLAMED + "crash bea 0 101; crash bea 1 101; crash bea 2 101; crash cal 0 101; crash cal 1 101",
        "",
    ),
    "a task that is blamed for its children": (BLAMED + CRASH * 5, "failed with WorkerDied"),
    "a task whose children all crash": (DIED + CRASH * 2, ""),
    "a task that is not retried after a crash": (DIED + CRASH, "1 crashes of its own"),
    "a task that fails by another's crashes": (DIED + CRASH.replace(".1", ".2") * 2, "0 crashes of its own"),
    "a shared job that ends": (SHARED + AT_CAL, ""),
    "a shared job that is lost with the server": (SHARED + "disturb postgresql 101 105", "lost"),
    "a takeover in a fault": (SHARED + AT_DOT + "disturb cal 101 120", ""),
    "a takeover in another's fault": (SHARED + AT_DOT + "disturb gus 101 120", "taken over by dot"),
    "a takeover without the database": (SHARED + AT_DOT.replace("dot", "bea") + "disturb cal 101 120", "astray"),
    "a shared hook again after a fault": (SHARED + AT_DOT + AT_CAL + "disturb cal 106 120", ""),
    "a shared hook again without a fault": (SHARED + AT_DOT + AT_CAL, "run again on dot"),
    "a submit that fails with the server": (NOT_STORED + "disturb postgresql 90 105", ""),
    "a submit that fails with a hub": (NOT_STORED + "disturb hub1 90 105", "outside all faults: refused"),
    "a call that fails without a fault": (failed_call("bea"), "outside all faults: timed out"),
    "a call that fails in a fault": (failed_call("bea") + "disturb bea 104 120", ""),
    "a call that fails just after a fault": (failed_call("bea") + "disturb ann 60 80", ""),
    "a call that fails long after a fault": (failed_call("bea") + "disturb bea 10 60", "outside all faults"),
    "a call that fails in a stall": (failed_call("bea") + "bea 0 ~ stall - 99 103", "timed out"),
    "a stall without a fault": ("bea 0 ~ stall - 99 103", "bea stood still"),
    "a stall in a freeze": ("bea 0 ~ stall - 99 103; disturb bea 99.2 103", ""),
    "a call without the right": ("ann 0 + call ann.0.1 1 bea; ann 0 - call ann.0.1 2 no-right", ""),
    "a call that runs without the right": (
        "ann 0 + call ann.0.1 1 bea; ann 0 - call ann.0.1 2 no-right;" + arrived("call", 1),
        "undone",
    ),
    "a relayed call that fails with a hub": (failed_call("cal") + "disturb hub2 100 101", ""),
    "a direct call that fails with a hub": (failed_call("bea") + "disturb hub2 100 101", "outside all faults"),
    "a call that runs twice": (sent("call", 1, "bea") + arrived("call", 1) + arrived("call", 1, at="bea 1"), "twice"),
    "to a removed member before all know": (KNOWN_REMOVAL + sent("topic", 1, "*", at=55) + arrived("topic", 1), ""),
    "to a removed member": (KNOWN_REMOVAL + sent("topic", 1, "*") + arrived("topic", 1), "removal of bea"),
    "from a removed member": (KNOWN_REMOVAL + "bea 0 + mail bea.0.1 61 ann; ann 0 < mail bea.0.1", "removal of bea"),
    "a removed submitter's task before all know": (BEAS_TASK + KNOWN_REMOVAL + "ann 0 % task bea.0.1 55", ""),
    "a removed submitter's task runs on": (BEAS_TASK + KNOWN_REMOVAL + "ann 0 % task bea.0.1 61", "removal of bea"),
    "a removed worker ends its task": (KNOWN_REMOVAL + "ann 0 + task ann.0.1 55 ann; bea 0 % task ann.0.1 62", ""),
    "a removed worker gets a task": (KNOWN_REMOVAL + "ann 0 + task ann.0.1 61 ann; bea 0 % task ann.0.1 62", "removal"),
    "a removal that one never learns of": (REMOVAL, "['cal'] list it"),
}


@pytest.mark.integration
@pytest.mark.parametrize(("story", "fault"), STORIES.values(), ids=STORIES)
def test_a_story_balances_or_its_fault_is_named(story, fault):
    found = "\n".join(ledger_of(story).faults())
    assert fault in found if fault else not found


WRITES = "ann 0 + write ann.0.9 1 *; ann 0 = write ann.0.9 1; ann 0 + write ann.0.17 2 *"
AT_REST = {
    "roster": dict.fromkeys(MEMBERS, "alive"),
    "beat": [0, 1],
    "presence": {name: [0, 1] for name in MEMBERS},
    "retained": {name: [0, 1] for name in MEMBERS},
    "group": dict.fromkeys(MEMBERS, True),
    "backlog": {},
    "changes": {"ann/1": "ann.0.9"},
    "space": {"map": {"ann/1": "ann.0.9"}, "counters": {"ann": 1}},
}
DISPUTES = {
    "none": ("backlog", {}, ""),
    "taken for dead": ("roster", {"cal": "dead"}, "cal is dead, not alive"),
    "old presence": ("presence", {"cal": [0, 0]}, "the presence of bea"),
    "old retained message": ("retained", {"cal": [0, 0]}, "the retained of bea"),
    "a stranger in the group": ("group", {"dot": True}, "the group of bea"),
    "mail that stays": ("backlog", {"mail_waiting": 1}, "mail_waiting is 1"),
    "a write is missing": ("space", {"map": {}}, "lacks the acknowledged write"),
    "an older write has won": ("space", {"map": {"ann/1": "ann.0.1"}}, "lacks the acknowledged write"),
    "an unacknowledged write on one copy": ("space", {"map": {"ann/1": "ann.0.17"}}, "spaces of bea and ann differ"),
    "a change that was not reported": ("changes", {"ann/1": "ann.0.1"}, "the changes of bea"),
    "too few counted": ("space", {"counters": {}}, "counts 0 writes of ann"),
    "too many counted": ("space", {"counters": {"ann": 3}}, "counts 3 writes of ann"),
}


@pytest.mark.parametrize(("what", "change", "dispute"), DISPUTES.values(), ids=DISPUTES)
def test_the_members_agree_at_rest_or_the_dispute_is_named(what, change, dispute):
    looks = {name: {"name": name, **copy.deepcopy(AT_REST)} for name in MEMBERS}
    looks["bea"][what] |= change
    found = "\n".join(ledger_of(WRITES).compare(looks))
    assert dispute in found if dispute else not found


BEAS_WRITE = KNOWN_REMOVAL + "bea 0 + write bea.0.1 {} *;"
HAS_IT, LACKS_IT = {"map": {"bea/1": "bea.0.1"}, "counters": {"bea": 1}}, {"map": {}, "counters": {}}
WRITE_STORIES = {
    "a removed member's write before all know": (BEAS_WRITE.format(55), HAS_IT, ""),
    "a removed member's write after all know": (BEAS_WRITE.format(61), HAS_IT, "all knew of the removal of bea"),
    "a removed member's count after all know": (BEAS_WRITE.format(61), HAS_IT, "counts 1 writes of bea, not 0 to 0"),
    "a removed member's write that nobody got": (BEAS_WRITE.format(55), LACKS_IT, ""),
    "a write that a removal undoes": (BEAS_WRITE.format(55) + "cal 0 < write bea.0.1", LACKS_IT, "lacks"),
}


@pytest.mark.parametrize(("story", "space", "dispute"), WRITE_STORIES.values(), ids=WRITE_STORIES)
def test_a_removal_takes_only_the_writes_that_it_may(story, space, dispute):
    found = ledger_of(story).compare({"ann": AT_REST | {"name": "ann", "space": space}})
    found = "\n".join(text for text in found if "write" in text)
    assert dispute in found if dispute else not found


@pytest.mark.parametrize(
    ("faults", "counted", "problem"),
    [
        ("disturb bea 95 150; disturb bea 170 200", 1, ""),
        ("disturb bea 95 150; disturb bea 170 200", 0, "counts only 0 as lost"),
        ("disturb bea 95 150; disturb bea 190 300", 1, "to bea: lost"),
        ("disturb cal 0 300", 1, "to bea: lost"),
        (HELD_BY_CAL + "disturb bea 95 110; cal 1 @ roster - 115 cal", 0, ""),
        (HELD_BY_CAL + "disturb bea 95 110", 0, "to bea: lost"),
        (HELD_BY_CAL + "cal 1 @ roster - 115 cal", 0, "to bea: lost"),
        (HELD_BY_CAL + "disturb bea 95 110; cal 0 + topic cal.0.1 150 *; cal 1 @ roster - 160 cal", 0, "to bea: lost"),
    ],
)
def test_a_topic_may_lose_only_what_is_beyond_repair_and_has_to_count_it(faults, counted, problem):
    ledger = ledger_of(SUBSCRIBED + sent("topic", 1, "*") + faults)
    found = "\n".join(ledger.close_rest({"bea": {"lost": counted}}) + ledger.faults())
    assert problem in found if problem else not found


def test_a_takeover_waits_for_the_accepted_jobs_that_have_not_ended():
    found = [ledger_of(story).open_jobs_of("cal") for story in (SHARED, SHARED + AT_DOT, NOT_STORED)]
    assert found == [["cal.0.1"], [], []]


def test_a_call_is_judged_once_the_faults_excuse_nothing():
    totals = ledger_of(sent("call", 1, "bea", at=45) + sent("call", 2, "bea", at=51) + "disturb bea 10 20").totals()
    assert (totals["calls_during_faults"], totals["calls_outside_faults"]) == (1, 1)


@pytest.mark.parametrize(("other", "disputes"), [("a", []), ("b", ["the histories of the space differ"])])
async def test_the_histories_of_all_members_with_a_folder_must_be_equal(other, disputes):
    hashes = {"ann": "a", "bea": other, "visitor": "none"}
    members = {seat: SimpleNamespace(ask=AsyncMock(return_value=each)) for seat, each in hashes.items()}
    assert await Team.compare_histories(SimpleNamespace(members=members)) == disputes


def rest(events=0, name="ann", life=0, idle_bytes=600, relayed_links=0, orphans_bytes=0, rows=(), **figures):
    figures = {"descriptors": 50, "heap_kib": 9000} | figures
    held = Holdings(life, 0, idle_bytes, relayed_links, figures, dict(rows), {}, orphans_bytes)
    return Rest({"events": events, "starts": 13, "successions": 0}, {name: held})


EVENTS = "spaces/spaces.db:event_batches"
LATER_RESTS = {
    "flat": (rest(descriptors=53), ""),
    "descriptors": (rest(descriptors=70), "descriptors went from 50 to 70"),
    "memory": (rest(heap_kib=11000), "heap_kib went"),
    "another life": (rest(life=1, heap_kib=11000), ""),
    "a log that grows with its events": (rest(events=90, rows={EVENTS: 90}), ""),
    "a log that grows by itself": (rest(events=90, rows={EVENTS: 91}), "event_batches went"),
    "rows that nothing explains": (rest(events=90, rows={"mail/letters.db:messages": 1}), "messages went"),
    "idle traffic": (rest(idle_bytes=4000), "4000 bytes a second"),
    "idle traffic of relayed links": (rest(idle_bytes=4000, relayed_links=3), ""),
    "idle traffic to PostgreSQL": (rest(name="hub2", idle_bytes=2700), ""),
    "the same traffic without PostgreSQL": (rest(name="hub1", idle_bytes=2700), "2700 bytes a second"),
    "twice the traffic to PostgreSQL": (rest(name="hub2", idle_bytes=4700), "4700 bytes a second"),
    "the sockets of a killed process": (rest(life=1, idle_bytes=1800, orphans_bytes=1200), ""),
    "the sockets of a killed predecessor": (rest(name="bea-2", idle_bytes=1800, orphans_bytes=1200), ""),
    "sockets that a living process has left": (rest(idle_bytes=1800, orphans_bytes=1200), "1800 bytes a second"),
    "pools that fill": (rest(links_kib=2000), ""),
    "pools beyond their limit": (rest(links_kib=6000), "links_kib went"),
}


@pytest.mark.parametrize(("later", "problem"), LATER_RESTS.values(), ids=LATER_RESTS)
def test_growth_is_by_design_or_is_named(later, problem):
    found = "\n".join(growth([rest(), later]))
    assert problem in found if problem else not found


def test_a_restarted_member_is_judged_once_it_has_run_for_a_whole_round():
    (found,) = growth([rest(life=1, heap_kib=heap) for heap in (5000, 9000, 9000, 11000)])
    assert found.startswith("at rest 4, ann: heap_kib went from 9000 to 11000")
