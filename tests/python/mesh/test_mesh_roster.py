"""Who is a member, by the statements alone."""

import itertools
import random
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peercore import Identity, cbor
from peercore.errors import InvalidTicket, NotPermitted
from peercore.mesh.access import Access
from peercore.mesh.names import with_peer_id
from peercore.mesh.roster import Roster
from peercore.mesh.statements import Admission, Application, Invitation, Removal, TicketNote, read_statement
from peercore.mesh.ticket import Ticket
from peercore.signed import Format

pytestmark = pytest.mark.integration

OLD_ADMISSION = Format("mesh admission", 1, (bytes, bytes, str, int))
OLD_REMOVAL = Format("mesh removal", 1, (bytes, str, [bytes], [bytes]))


class Person:
    """A key with a roster. It signs what it is told to, with or without the right."""

    def __init__(self, key, own, mesh_id, known=()):
        self.key, self.own, self.id, self.roster = key, own, key.peer_id, Roster(mesh_id)
        self.roster.add([*known, own])

    def invite(self, admin=False, uses=1, work=0, on_ticket=None):
        secret = Identity.create()
        terms = self.roster.mesh_id, self.own.id, secret.public_key, on_ticket, admin, uses, 0, work
        return Ticket(Invitation.sign(self.key, *terms), secret, {self.id: ["tcp://192.0.2.1:7400"]})

    def admit(self, name, ticket=None, lasting=True, is_old=False, **terms):
        key, ticket = Identity.create(), ticket or self.invite(**terms)
        application = Application.sign(key, ticket.invitation, ticket.secret, name, lasting, 0)
        name = name if ticket.invitation.uses else with_peer_id(name, key.peer_id)
        serial, generation = len(self.roster.shared), self.roster.naming.next_generation(name, key.peer_id)
        admission = Admission.sign(self.key, self.own, application, name, serial, generation)
        if is_old:
            admission = read_statement(
                b"A" + OLD_ADMISSION.sign(self.key, self.own.id, application.record, name, serial)
            )
        self.roster.add([admission])
        return Person(key, admission, self.roster.mesh_id, self.roster.statements.values())

    def remove(self, other):
        self.roster.add([self.roster.sign_removal(self.key, other.id)])

    def hear(self, *others):
        for other in others:
            self.roster.add(other.roster.stored().values())
        return sorted(name.partition("-")[0] for name in self.roster.names.values())


def found():
    founding = Admission.found(key := Identity.create(), "founder")
    return Person(key, founding, founding.id)


def test_of_a_removed_admins_acts_only_the_known_ones_stay():
    founder = found()
    victim, culprit, admin = founder.admit("victim"), founder.admit("culprit"), founder.admit("admin", admin=True)
    admin.admit("known")
    admin.remove(culprit)
    founder.hear(admin)
    founder.remove(admin)
    admin.admit("late")
    admin.remove(victim)
    assert victim.hear(admin) == ["admin", "founder", "known", "late"]
    assert victim.hear(founder) == founder.hear(admin) == ["founder", "known", "victim"]


def test_a_fleet_stays_when_one_is_removed_but_its_ticket_lets_in_no_more():
    founder = found()
    hub, ticket = founder.admit("hub"), founder.invite(uses=None)
    bad, _ = hub.admit("bad", ticket), hub.admit("good", ticket)
    founder.hear(hub)
    founder.remove(bad)
    hub.admit("late", ticket)
    puppet = bad.admit("puppet", other := founder.invite(uses=None))
    assert founder.hear(hub, puppet.admit("deeper", other)) == ["founder", "good", "hub"]


def test_what_is_signed_without_the_right_does_not_hold():
    founder = found()
    ticket = founder.invite(admin=True)
    admin, other, plain = founder.admit("a", admin=True), founder.admit("b", ticket), founder.admit("c")
    forged = [plain.admit("x").own, admin.admit("x", admin=True).own, found().own, found().admit("x").own]
    forged.append(Person(plain.key, founder.own, founder.own.id).admit("x").own)
    pairs = (plain, plain), (admin, other), (admin, founder), (founder, founder)
    forged += [Removal.sign(author.key, author.own, target.id, [], []) for author, target in pairs]
    forged.append(Removal.sign(plain.key, founder.own, admin.id, [], []))
    forged.append(Removal.sign(admin.key, admin.own, None, [ticket.invitation.id], []))
    for statement in forged:
        founder.roster.add([statement])
        assert founder.hear() == ["a", "b", "c", "founder"]


def test_an_admission_needs_the_secret_the_work_the_inviter_and_a_fleets_name():
    founder, key = found(), Identity.create()
    hub, fleet = founder.admit("hub"), founder.invite(uses=None)
    with pytest.raises(ValueError, match="secret"):
        Application.sign(key, fleet.invitation, key, "x", True, 0)
    with pytest.raises(ValueError, match="proof of work has fewer than 32 bits"):
        founder.admit("x", work=32)
    with pytest.raises(ValueError, match="only at its inviter"):
        hub.admit("x", founder.invite())
    with pytest.raises(ValueError, match="must end in"):
        Admission.sign(hub.key, hub.own, Application.sign(key, fleet.invitation, fleet.secret, "x", True, 0), "x", 0)


def test_a_proof_is_checked_alone_and_serves_only_its_own_key():
    founder = found()
    access = Access(founder.admit("away").roster)
    new = founder.admit("admin", admin=True).admit("new")
    with pytest.raises(ValueError, match="the peer's own"):
        access.take(Identity.create().peer_id, [new.roster.proof_of(new.own), None])
    assert not access.admits(new.id)
    access.take(new.id, [new.roster.proof_of(new.own), None])
    assert access.admits(new.id)


def test_a_member_without_a_folder_leaves_no_statement_unless_one_rests_on_it():
    founder = found()
    ticket = founder.invite(uses=None)
    caller, hub = (founder.admit(name, ticket, lasting=False) for name in ("caller", "hub"))
    assert len(founder.roster.shared) == 1
    founder.hear(hub.admit("worker", ticket))
    founder.roster.forget({caller.id, hub.id})
    assert founder.hear() == ["founder", "hub", "worker"]


@pytest.mark.parametrize("seed", range(20))
def test_rosters_agree_and_names_are_unique_after_any_history(seed):
    chance, founder = random.Random(seed), found()
    people = [founder, *(founder.admit("admin", admin=True) for _ in range(2))]
    fleets = [each.invite(uses=None) for each in people]
    for _ in range(40):
        admin, other, act = chance.choice(people[:3]), chance.choice(people), chance.randrange(6)
        if act < 2:
            name = chance.choice("ab")
            terms = {"on_ticket": chance.choice((name, None)), "is_old": chance.random() < 0.3}
            people.append(admin.admit(name, **terms) if act else other.admit("a", chance.choice(fleets)))
        elif act == 2 and other.id in admin.roster.members:
            with suppress(NotPermitted):
                admin.remove(other)
        else:
            admin.hear(other)
            other.hear(admin)
    for _, other in itertools.product(range(3), people):
        founder.hear(other)
        other.hear(founder)
    names = founder.roster.names
    assert all((each.roster.names, each.roster.digest) == (names, founder.roster.digest) for each in people)
    assert len(set(names.values())) == len(names)


@pytest.mark.parametrize(
    ("by_founder", "by_admin", "founders_joiner_wins"),
    [
        ({}, {}, True),
        ({}, {"on_ticket": "ann"}, False),
        ({}, {"on_ticket": "ann", "lasting": False}, False),
        ({"lasting": False}, {}, False),
        ({"admin": True, "lasting": False}, {"on_ticket": "ann"}, True),
        ({"is_old": True}, {"on_ticket": "ann"}, False),
        ({"is_old": True}, {"on_ticket": "ann", "is_old": True}, True),
        ({"is_old": True, "admin": True, "lasting": False}, {"is_old": True}, False),
    ],
)
def test_who_wins_a_name_that_was_given_out_twice(by_founder, by_admin, founders_joiner_wins):
    founder = found()
    admin = founder.admit("admin", admin=True)
    first, second = founder.admit("ann", **by_founder), admin.admit("ann", **by_admin)
    founder.roster.add([second.own, admin.admit("founder", on_ticket="founder").own])
    assert (
        (founder.roster.names[first.id] == "ann") == founders_joiner_wins == (founder.roster.names[second.id] != "ann")
    )
    assert founder.roster.names[founder.id] == "founder"


@pytest.mark.parametrize("is_old_removal", [False, True])
def test_an_upgrade_renames_nobody_and_an_old_admin_can_still_hand_a_name_on(is_old_removal):
    founder = found()
    admin = founder.admit("admin", admin=True)
    winner, loser = (each.admit("ann", on_ticket="ann", is_old=True) for each in (founder, admin))
    founder.hear(admin)
    if is_old_removal:
        founder.roster.add([read_statement(b"R" + OLD_REMOVAL.sign(founder.key, founder.own.id, winner.id, [], []))])
        assert founder.roster.names[loser.id] == "ann"
    else:
        founder.remove(winner)
        assert founder.roster.names[loser.id] != "ann"
        heir = founder.admit("ann", on_ticket="ann", is_old=True)
        founder.remove(loser)
        assert founder.roster.names[heir.id] == "ann"


def test_a_removed_admin_cannot_take_a_name_away_with_a_note():
    founder = found()
    ann, admin = founder.admit("ann"), founder.admit("admin", admin=True)
    known, late = (TicketNote.sign(admin.key, admin.own.id, name.encode(), name) for name in ("bob", "ann"))
    founder.roster.add([known])
    founder.remove(admin)
    by_plain_member = TicketNote.sign(ann.key, ann.own.id, b"ticket", "cal")
    founder.roster.add([late.with_users(admin.key, 1, ["ann 0"], (9, 0)), by_plain_member])
    assert founder.roster.names[ann.id] == "ann"
    assert founder.roster.guarded_names("") == {"founder", "ann", "admin", "bob"}


def test_the_kept_sample_of_a_note_is_read():
    note = read_statement((Path(__file__).parents[2] / "data/mesh/ticket_note_v1.bin").read_bytes())
    assert (note.name, note.limit, note.count, note.users, note.generation, note.serial) == (
        "cron",
        9,
        1,
        ["cron 0"],
        2,
        5,
    )


@pytest.mark.parametrize(
    "form",
    [
        "Here it is: {}. Have fun, and say when you are in",
        "**{}**",
        "_{}_thanks",
        "\u200e{}\u200f",
        '{{"name": "server", "ticket": "{}"}}',
        "it begins with peercore1_ and is `{}`",
        "<{0}|{0}>",
        "peercore mesh up --join {} --name box",
    ],
)
def test_a_ticket_is_found_in_a_chat(form):
    ticket = found().invite()
    text = ticket.text()
    for written in (text, text.replace("_", "\\_"), f"{text[:70]}\u00ad{text[70:99]}\n&gt; {text[99:]}"):
        assert Ticket.read(form.format(written)) == ticket
    with pytest.raises(InvalidTicket, match="2 different tickets"):
        Ticket.read(f"{form.format(text)} or {found().invite().text()}")


def test_a_ticket_survives_mail_and_every_damage_is_named():
    ticket = found().invite()
    text = ticket.text()
    for pasted in (f'\ufeff"{text}"\r\n', text.upper(), f"> {text[:70]}\n> {text[70:]}"):
        assert Ticket.read(pasted) == ticket
    for place in range(len(text)):
        for damaged in (text[:place], text[:place] + "ab"[text[place] == "a"] + text[place + 1 :]):
            with pytest.raises(InvalidTicket) as caught:
                Ticket.read(damaged)
            assert text[20:40] not in str(caught.value)
    with pytest.raises(InvalidTicket, match=r"version 2, .* version 1"):
        Ticket.read(text.replace("1_", "2_"))


def test_the_envelope_binds_kind_and_version_and_skips_later_fields():
    key = Identity.create()
    record = Format("note", 1, (str, int)).sign(key, "text", 7)
    assert Format("note", 1, (str,)).open(record) == (key.peer_id, key.public_key, ["text"])
    body = cbor.encode([1, key.public_key, ["text"], "a later field"])
    for was_checked in (False, True):
        assert Format("note", 1, (str,)).open(body + key.sign(b"peercore note\0" + body), was_checked).content == [
            "text"
        ]
    with pytest.raises(ValueError, match="signature"):
        Format("order", 1, (str,)).open(record)
    with pytest.raises(ValueError, match=r"version 1, .* version 2"):
        Format("note", 2, (str,)).open(record)


@given(st.recursive(st.none() | st.integers() | st.text() | st.binary(), st.lists, max_leaves=8))
def test_nothing_that_a_stranger_signs_or_shows_gets_it_in(content):
    key, access = Identity.create(), Access(found().roster)
    body = cbor.encode([1, key.public_key, content])
    for tag, kind in ((b"F", b"founding"), (b"A", b"admission"), (b"R", b"removal"), (b"N", b"ticket note")):
        record = tag + body + key.sign(b"peercore mesh %b\0%b" % (kind, body))
        with suppress(ValueError):
            access.roster.add([read_statement(record)])
        for credentials in (content, [[record], content], [content, None]):
            with suppress(ValueError):
                access.take(key.peer_id, credentials)
    assert not access.admits(key.peer_id)
    assert len(access.roster.statements) == 1
