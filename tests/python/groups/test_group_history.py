"""The member list: its rules, and that any order of the same changes gives one list."""

import random

import pytest
from node_pairs import identity

from peercore.groups import GroupError, NotAMember, NotPermitted, history, records
from peercore.groups.history import History

OWNER, ANN, BEN, CAT, DAN, EVE = PEOPLE = [identity(number) for number in range(1, 7)]


def records_of(one: History) -> list[bytes]:
    return [change.record for change in one.changes.values()]


def fork(one: History, *changes: tuple) -> History:
    """A copy with more changes, each (author, target, role)."""
    made = History.of(records_of(one))
    for author, target, role in changes:
        made.change(author, target.peer_id, role)
    return made


def merged(left: History, right: History) -> dict:
    roles = History.of(records_of(left) + records_of(right)).view.roles
    assert roles == History.of(records_of(right) + records_of(left)).view.roles
    return {each: roles[each.peer_id] for each in PEOPLE if each.peer_id in roles}


@pytest.fixture
def team() -> History:
    first = records.sign(OWNER, "change", [], OWNER.peer_id, "owner", [b"no nonce: seeds repeat"])
    return fork(History(first), (OWNER, ANN, "admin"), (OWNER, BEN, "admin"), (OWNER, CAT, "member"))


@pytest.mark.parametrize(
    ("author", "target", "role", "reason"),
    [
        (CAT, DAN, "member", "takes the role admin"),
        (CAT, ANN, None, "takes the role admin"),
        (CAT, CAT, "admin", "takes the role admin"),
        (ANN, DAN, "owner", "takes the role owner"),
        (ANN, OWNER, "member", "takes the role owner"),
        (ANN, OWNER, None, "takes the role owner"),
        (OWNER, OWNER, None, "last owner"),
        (OWNER, OWNER, "admin", "last owner"),
        (DAN, DAN, "member", "not a member"),
        (OWNER, DAN, None, "not a member"),
    ],
)
def test_a_change_against_the_rules_is_neither_made_nor_accepted(team, author, target, role, reason):
    with pytest.raises(NotPermitted, match=reason):
        team.change(author, target.peer_id, role)
    with pytest.raises(NotPermitted, match=reason):
        team.add(records.sign(author, "change", team.heads, target.peer_id, role, []))


def test_concurrent_changes_of_two_admins_both_count(team):
    roles = merged(fork(team, (ANN, DAN, "viewer")), fork(team, (BEN, EVE, "member"), (BEN, CAT, None)))
    assert roles == {OWNER: "owner", ANN: "admin", BEN: "admin", DAN: "viewer", EVE: "member"}


def test_a_removal_beats_a_concurrent_promotion_but_not_a_later_add(team):
    removed = fork(team, (ANN, CAT, None))
    assert CAT not in merged(removed, fork(team, (BEN, CAT, "admin")))
    assert CAT in merged(fork(removed, (BEN, CAT, "member")), fork(team, (BEN, DAN, "member")))


@pytest.mark.parametrize("remover", [OWNER, BEN], ids=["owner", "admin"])
@pytest.mark.parametrize("role", [None, "member"])
def test_a_fork_of_an_admin_who_lost_the_role_is_void(team, remover, role):
    honest = fork(team, (remover, ANN, role))
    back_dated = fork(team, (ANN, EVE, "admin"), (EVE, DAN, "member"), (EVE, CAT, None), (ANN, ANN, "viewer"))
    assert merged(honest, back_dated) == merged(honest, honest)


def test_what_an_admin_did_before_its_removal_stays(team):
    before = fork(team, (ANN, DAN, "member"))
    assert DAN in merged(fork(before, (OWNER, ANN, None)), fork(before, (BEN, EVE, "member")))


@pytest.mark.parametrize("attack", [[(ANN, BEN, None)], [(ANN, EVE, "admin"), (EVE, BEN, None)]])
def test_nobody_returns_by_removing_their_remover(team, attack):
    back_dated = fork(team, (ANN, DAN, "admin"), (ANN, CAT, None), *attack)
    assert merged(fork(team, (BEN, ANN, None)), back_dated) == {OWNER: "owner", CAT: "member"}


def test_a_demoted_admin_can_leave_but_undoes_nothing_by_back_dating_that(team):
    honest = fork(team, (ANN, DAN, "member"), (ANN, CAT, None), (OWNER, ANN, "viewer"))
    assert merged(honest, fork(team, (ANN, ANN, None))) == {OWNER: "owner", BEN: "admin", DAN: "member"}


def test_a_demoted_admin_gets_no_appointee_in_by_voiding_its_demoter(team):
    honest = fork(team, (ANN, DAN, "admin"), (DAN, ANN, "viewer"))
    assert EVE not in merged(honest, fork(team, (ANN, EVE, "admin"), (ANN, ANN, None)))


def test_an_admin_cannot_back_date_the_removal_of_one_who_is_an_owner_now(team):
    honest = fork(team, (OWNER, BEN, "owner"), (BEN, DAN, "member"))
    assert merged(honest, fork(team, (ANN, BEN, None))) == merged(honest, honest)


def test_when_all_owners_leave_at_once_the_senior_admin_is_owner_and_stays_so(team):
    team = fork(team, (OWNER, DAN, "owner"))
    both = History.of(records_of(fork(team, (OWNER, OWNER, None))) + records_of(fork(team, (DAN, DAN, None))))
    later = fork(both, (ANN, CAT, "owner"))
    assert merged(later, both) == {ANN: "owner", BEN: "admin", CAT: "owner"}


def test_a_removed_admins_fork_needs_a_member_to_vouch_for_it(team):
    with pytest.raises(NotAMember):
        fork(team, (BEN, ANN, None)).add(records_of(fork(team, (ANN, BEN, None)))[-1], vouched=False)


def test_a_former_member_sees_no_change_after_its_removal_and_a_stranger_none(team):
    later = fork(team, (ANN, CAT, None), (ANN, DAN, "member"))
    assert later.missing(CAT.peer_id, team.heads) == records_of(later)[-2:-1]
    assert later.missing(EVE.peer_id, []) == []


def test_no_byte_of_a_change_can_be_altered(team):
    record = records_of(fork(team, (ANN, DAN, "member")))[-1]
    for at in range(len(record)):
        with pytest.raises(ValueError):  # noqa: PT011
            team.add(record[:at] + bytes([record[at] ^ 1]) + record[at + 1 :])


def test_the_history_is_bounded(team, monkeypatch):
    monkeypatch.setattr(history, "MAX_CHANGES", len(team.changes))
    with pytest.raises(GroupError, match="make a new group"):
        team.change(OWNER, DAN.peer_id, "member")


@pytest.mark.parametrize("seed", [*range(12), *(pytest.param(n, marks=pytest.mark.slow) for n in range(12, 200))])
def test_random_histories_give_one_list_in_any_order(seed, team):
    chance = random.Random(seed)
    copies = [fork(team) for _ in range(4)]
    for _ in range(90):
        one = chance.choice(copies)
        if chance.random() < 0.25:
            for record in records_of(chance.choice(copies)):
                one.add(record)
            continue
        target, role = chance.choice(PEOPLE).peer_id, chance.choice(["owner", "admin", "admin", "member", None])
        try:
            one.change(chance.choice(PEOPLE), target, role)
        except NotPermitted:
            continue
        assert one.view.roles.get(target) == role
    lists = []
    for one in copies:
        for other in chance.sample(copies, len(copies)):
            for record in records_of(other):
                one.add(record)
        lists.append(one.view.roles)
        one._views.clear()
        lists.append(one.view.roles)
    assert all(each == lists[0] for each in lists)
    assert "owner" in lists[0].values() or not lists[0]
