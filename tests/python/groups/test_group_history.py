"""The member list: its rules, and that any order of the same changes gives one list."""

import contextlib
import random

import pytest
from node_pairs import identity

from peercore.groups import GroupError, NotPermitted, history
from peercore.groups.history import BackDated, History
from peercore.groups.invitation import read_token, write_token
from tests.python.groups.members import sign

OWNER, ANN, BEN, CAT, DAN, EVE = PEOPLE = [identity(number) for number in range(1, 7)]


def records_of(one: History) -> list[bytes]:
    return one.records()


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
    first = sign(OWNER, "change", [], OWNER.peer_id, "owner", [b"no nonce: seeds repeat"], b"", b"", 0, b"", b"")
    return fork(History(first), (OWNER, ANN, "admin"), (OWNER, BEN, "admin"), (OWNER, CAT, "member"))


@pytest.mark.parametrize(
    ("author", "target", "role", "reason"),
    [
        (CAT, DAN, "member", "the role admin is required"),
        (CAT, ANN, None, "the role admin is required"),
        (CAT, CAT, "admin", "the role admin is required"),
        (ANN, DAN, "owner", "the role owner is required"),
        (ANN, OWNER, "member", "the role owner is required"),
        (ANN, OWNER, None, "the role owner is required"),
        (OWNER, OWNER, None, "last owner"),
        (OWNER, OWNER, "admin", "last owner"),
        (DAN, DAN, "member", "not a member"),
        (CAT, DAN, None, "the role admin is required to remove the invitation"),
    ],
)
def test_a_change_against_the_rules_is_neither_made_nor_accepted(team, author, target, role, reason):
    with pytest.raises(NotPermitted, match=reason):
        team.change(author, target.peer_id, role)
    place = team.id, team.id, team.depth + 1, b"", b""
    with pytest.raises(NotPermitted, match=reason):
        team.add(sign(author, "change", team.heads, target.peer_id, role, [], *place))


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


@pytest.mark.parametrize("attack", [[(BEN, ANN, None)], [(BEN, EVE, "admin"), (EVE, ANN, None)]])
def test_of_two_who_remove_each_other_the_senior_stays(team, attack):
    back_dated = fork(team, (BEN, DAN, "admin"), (BEN, CAT, None), *attack)
    assert merged(fork(team, (ANN, BEN, None)), back_dated) == {OWNER: "owner", ANN: "admin", CAT: "member"}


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


@pytest.mark.parametrize("role", [None, "viewer", "admin"])
@pytest.mark.parametrize(
    "attack",
    [[(OWNER, BEN, None)], [(OWNER, BEN, "member")], [(OWNER, EVE, "owner"), (EVE, BEN, None), (EVE, OWNER, None)]],
)
@pytest.mark.parametrize("age", ["before", "after"], ids=lambda age: f"{age} the promotion")
def test_the_founder_cannot_back_date_its_way_back_either(team, role, attack, age):
    promoted = fork(team, (OWNER, BEN, "owner"))
    honest = fork(promoted, (BEN, OWNER, role))
    roles = honest.view.roles
    for sender in (OWNER, EVE):
        with contextlib.suppress(BackDated):  # unless it is void anyway
            honest.add_from(sender.peer_id, records_of(fork(team if age == "before" else promoted, *attack))[1:])
        assert honest.view.roles == roles


def test_a_witness_brings_a_change_that_was_concurrent(team):
    left, right = fork(team, (BEN, ANN, None)), fork(team, (ANN, BEN, None))
    left.add_from(CAT.peer_id, records_of(right))
    assert (left.view.roles.get(ANN.peer_id), left.view.roles.get(BEN.peer_id)) == ("admin", None)


def test_a_former_member_sees_no_change_after_its_removal_and_a_stranger_none(team):
    later = fork(team, (ANN, CAT, None), (ANN, DAN, "member"))
    assert later.missing(CAT.peer_id, team.generation, team.heads) == records_of(later)[-2:-1]
    assert later.missing(EVE.peer_id, b"", []) == []


def test_no_byte_of_a_change_can_be_altered(team):
    record = records_of(fork(team, (ANN, DAN, "member")))[-1]
    for at in range(len(record)):
        with pytest.raises(ValueError):  # noqa: PT011
            team.add(record[:at] + bytes([record[at] ^ 1]) + record[at + 1 :])


def test_without_an_owner_a_long_history_still_takes_removals(team, monkeypatch):
    monkeypatch.setattr(history, "MAX_CHANGES", len(team.changes))
    with pytest.raises(GroupError, match="an owner must run"):
        team.change(ANN, DAN.peer_id, "member")
    assert CAT not in merged(team, fork(team, (ANN, BEN, "viewer"), (ANN, BEN, None), (ANN, CAT, None)))


def compacted(one: History, owner=OWNER) -> History:
    return one._with_checkpoint(owner, one.depth + 1)


def told(one: History, other: History, me=CAT, sender=OWNER) -> History:
    """What a member has after another has sent it all."""
    one, changes = one.copy().rebased(me, sender.peer_id, records_of(other))
    one.add_from(sender.peer_id, changes)
    return one


def test_changes_that_a_checkpoint_has_missed_still_count(team):
    missed = fork(team, (ANN, DAN, "admin"), (DAN, BEN, None))
    owners = compacted(fork(team, (OWNER, EVE, "viewer")))
    both = told(missed, owners)
    assert both.root.id == owners.root.id
    expected = {OWNER: "owner", ANN: "admin", CAT: "member", DAN: "admin", EVE: "viewer"}
    for each in (both, told(owners, both, OWNER, CAT), History.of(records_of(both))):
        assert each.view.roles == {who.peer_id: role for who, role in expected.items()}


def test_a_missed_removal_counts_though_its_author_was_promoted_meanwhile(team):
    missed = fork(team, (ANN, CAT, None))
    owners = compacted(fork(team, (OWNER, EVE, "viewer"), (OWNER, ANN, "owner")))
    both = told(missed, owners, BEN)
    for each in (both, told(owners, both, OWNER, BEN)):
        assert (each.view.roles[ANN.peer_id], each.view.roles.get(CAT.peer_id)) == ("owner", None)


def test_a_change_from_before_a_checkpoint_cannot_be_replayed_after_it(team):
    added = fork(team, (ANN, DAN, "admin"))
    owners = compacted(fork(added, (ANN, DAN, None), (OWNER, BEN, "viewer")))
    for record in (records_of(added)[-1], records_of(fork(team, (BEN, EVE, "admin")))[-1]):
        with pytest.raises((ValueError, NotPermitted)):
            owners.add(record)


def test_a_checkpoint_is_shown_to_an_overruled_peer_and_ends_none_of_its_tokens(team):
    token = read_token(write_token(BEN, team, "member", 1e12, []))
    both = History.of(records_of(fork(team, (OWNER, ANN, None))) + records_of(fork(team, (ANN, DAN, "member"))))
    for each in (compacted(both), compacted(compacted(both))):
        assert each.missing(DAN.peer_id, team.generation, team.heads) == records_of(each)
        assert each.missing(EVE.peer_id, team.generation, team.heads) == []
        token.check(each, DAN.peer_id, 0.0)


def test_a_checkpoint_counts_only_if_an_owner_has_made_it(team):
    promoted = fork(team, (OWNER, ANN, "owner"))
    handed_over = fork(promoted, (ANN, OWNER, "viewer"))
    assert told(team, compacted(handed_over, ANN)).view.roles == handed_over.view.roles
    from_an_old_copy = compacted(fork(promoted, (OWNER, ANN, None), (OWNER, EVE, "owner")))
    for forged in (from_an_old_copy, compacted(from_an_old_copy, EVE)):
        assert told(handed_over, forged).view.roles == handed_over.view.roles


@pytest.mark.integration
@pytest.mark.parametrize("seed", [*range(12), *(pytest.param(n, marks=pytest.mark.soak) for n in range(12, 200))])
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


def test_a_checkpoint_waits_after_an_owner_has_lost_its_role_but_not_for_ever(team, monkeypatch):
    monkeypatch.setattr(history, "COMPACT_AFTER", 3)
    up_and_down = (OWNER, ANN, "owner"), (OWNER, ANN, "admin")
    fresh = fork(team, *up_and_down)
    assert fresh.compacted(OWNER) is fresh
    assert not fork(fresh, *[(OWNER, DAN, "member")] * 3).compacted(OWNER).changes
    assert not fork(fresh, *up_and_down * 5).compacted(OWNER).changes


def test_an_owner_that_has_resigned_proves_the_heir_to_a_member_that_was_away(team):
    team = fork(team, (OWNER, DAN, "owner"))
    both = History.of(records_of(fork(team, (OWNER, OWNER, "member"))) + records_of(fork(team, (DAN, DAN, None))))
    heirs = compacted(both, ANN)
    for sender, expected in ((OWNER, heirs), (DAN, heirs), (ANN, team), (BEN, team)):
        assert told(team, heirs, sender=sender).view.roles == expected.view.roles


def joined(one: History, inviter, joiner, token: bytes) -> History:
    made = fork(one)
    made.change(inviter, joiner.peer_id, "admin", [token])
    return made


@pytest.mark.parametrize("how", ["revoked", "its holder was removed"])
def test_an_admission_is_void_if_its_inviter_had_missed_the_end_of_the_token(team, how):
    token, other_token = b"a" * 32, b"b" * 32
    team = joined(team, ANN, DAN, token)
    ended = fork(team)
    ended.change(BEN, token.hex() if how == "revoked" else DAN.peer_id, None)
    unaware = fork(joined(team, ANN, EVE, token), (EVE, BEN, None))
    assert merged(ended, unaware) == merged(ended, ended)
    assert told(unaware, compacted(ended)).view.roles == ended.view.roles
    assert EVE in merged(ended, joined(team, ANN, EVE, other_token))


def test_a_removal_ends_every_token_that_the_member_has_joined_with(team):
    first, second = b"a" * 32, b"b" * 32
    again = joined(fork(joined(team, ANN, DAN, first), (DAN, DAN, None)), ANN, DAN, second)
    assert not again.barred()
    for each in (again, compacted(again)):
        assert fork(each, (BEN, DAN, None)).barred() == {DAN.peer_id, first.hex(), second.hex()}
