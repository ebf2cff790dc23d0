"""Members without sockets: keys, forgeries, malformed input, and random histories with lost responses."""

import contextlib
import itertools
import os
import random

import pytest
from nacl.secret import Aead
from node_pairs import identity

from peercore import cbor
from peercore.groups import GroupError, NotPermitted, records
from peercore.groups.history import History
from peercore.groups.records import Request, Response
from peercore.groups.replica import Replica, history_for, unknown_group
from peercore.groups.sending import PIECE_BYTES, SendLog
from peercore.sealing import unseal


class Member:
    """A replica, driven as a session drives it."""

    def __init__(self, number):
        self.identity = identity(number)
        self.id, self.replica, self.got = self.identity.peer_id, None, []

    def adopt(self, history):
        self.replica = Replica(self.identity, history, SendLog(self.identity, history.id, os.urandom(16), 0))

    def send(self, payload):
        log = self.replica.log
        receipt = log.append(cbor.encode(payload))
        log.close_batch()
        log.released = log.last
        return receipt

    def request(self, other):
        pieces = self.replica.next_pieces(other.id)
        request = self.replica.request(other.id, pieces, [batch.pieces[number] for batch, number in pieces])
        return Request.read(cbor.decode(cbor.encode(request)))

    def respond(self, peer, request):
        request = Request.read(cbor.decode(cbor.encode(request)))
        if self.replica is None:
            if (history := history_for(self.identity, request.group, request.changes)) is None:
                return unknown_group(self.identity)
            self.adopt(history)
        self.replica.on_request(peer, request)
        messages, refusal = self.replica.receive(peer, request)
        for message in messages:
            self.got.append((peer, cbor.decode(message.data)))
            self.replica.inbox_of(peer).handled(request.stream, message.number)
        return Response.read(cbor.decode(cbor.encode(self.replica.response(peer, request, refusal=refusal))))

    def exchange(self, other):
        request = self.request(other)
        return self.replica.on_response(other.id, request, other.respond(self.id, request))

    def sync(self, *others):
        for other in others:
            with contextlib.suppress(GroupError):
                assert any(not self.exchange(other) for _ in range(50))
                continue
            self.replica.on_failure(other.id)


def group_of(count, role="member"):
    first, *others = members = [Member(number) for number in range(1, count + 1)]
    first.adopt(History(records.sign(first.identity, "change", [], first.id, "owner", [b"no nonce: seeds repeat"])))
    for other in others:
        first.replica.change(other.id, role)
    for member in members:
        member.sync(*(other for other in members if other is not member))
    return members


def key_in(request, member):
    return unseal(member.identity, request.pieces[0].sealed_key)


def test_all_get_one_ciphertext_which_pynacl_opens_as_the_format_says():
    ann, ben, cat = group_of(3)
    ann.send("a secret")
    (piece,), (other,) = ann.request(ben).pieces, ann.request(cat).pieces
    assert (piece.header, piece.data) == (other.header, other.data)
    assert b"a secret" not in cbor.encode(ann.request(ben))
    _, _, content = cbor.decode(piece.header[:-64])
    plain = Aead(key_in(ann.request(ben), ben)).decrypt(piece.data, cbor.encode([ann.id, *content[:6]]))
    assert cbor.decode(plain) == [cbor.encode("a secret")]


def test_every_member_changes_its_key_when_it_learns_of_a_removal_or_an_addition():
    ann, ben, cat = group_of(3)
    keys = []
    for target, role in [(cat.id, None), (cat.id, "member"), (cat.id, "viewer")]:
        ben.send("x")
        keys.append(key_in(ben.request(ann), ann))
        ben.sync(ann)
        ann.replica.change(target, role)
        ann.sync(ben)
    assert len(set(keys)) == 3


def test_who_was_removed_neither_reads_nor_speaks():
    ann, ben, cat = group_of(3)
    pending, late = ann.send("before"), cat.send("unaware")
    ann.replica.change(cat.id, None)
    ann.send("after")
    assert ben.respond(ann.id, ann.request(ben)).position == 2
    assert ben.respond(cat.id, cat.request(ben)).refusal
    ann.sync(cat, ben)
    assert (cat.got, ben.got) == ([], [(ann.id, "before"), (ann.id, "after")])
    assert pending.status == {ben.id: "delivered", cat.id: "failed"}
    assert late.status == {ann.id: "failed", ben.id: "failed"}


def test_who_joins_gets_only_what_is_later():
    (ann, ben), cat = group_of(2), Member(9)
    ann.send("before")
    ann.replica.change(cat.id, "viewer")
    ann.send("after")
    ann.sync(cat)
    assert cat.got == [(ann.id, "after")]
    cat.send("a viewer's")
    cat.sync(ben)
    assert ben.got == []


def test_what_was_sent_before_leaving_arrives_after_the_news_but_nothing_later():
    ann, ben, cat = group_of(3)
    cat.send("bye")
    cat.replica.change(cat.id, None)
    cat.sync(ann)
    ann.sync(ben)
    late = cat.send("one more")
    cat.sync(ben)
    assert ben.got == [(cat.id, "bye")]
    assert late.status[ben.id] == "failed"


def test_no_member_speaks_as_another_and_replays_are_dropped():
    ann, ben, cat = group_of(3)
    ann.send("ann's")
    real, key = ann.request(cat), key_in(ann.request(ben), ben)
    assert "another sender" in cat.respond(ben.id, real).refusal
    (piece,) = real.pieces
    context = cbor.encode([ann.id, *cbor.decode(piece.header[:-64])[2][:6]])
    forged = piece._replace(data=bytes(Aead(key).encrypt(cbor.encode([cbor.encode("ben's")]), context)))
    assert "not what was signed" in cat.respond(ann.id, real._replace(pieces=[forged])).refusal
    for _ in range(2):
        cat.respond(ann.id, real)
    cat.adopt(cat.replica.history)  # a restart without a directory
    cat.respond(ann.id, real)
    assert cat.got == [(ann.id, "ann's")]


def test_damaged_requests_and_responses_are_refused_and_deliver_nothing_else():
    chance, (ann, ben) = random.Random(1), group_of(2)
    ann.replica.cards.set_own(ann.identity, ["tcp://127.0.0.1:1"], 0.0)
    ann.replica.change(identity(9).peer_id, "member")
    ann.send("whole")
    request = ann.request(ben)._replace(cards=ann.replica.cards.records())

    def damaged(value):
        data = bytearray(cbor.encode(value))
        data[chance.randrange(len(data))] = chance.randrange(256)
        return cbor.decode(data)

    for _ in range(1000):
        with contextlib.suppress(ValueError, GroupError):
            ben.respond(ann.id, damaged(request))
    assert ben.got == [(ann.id, "whole")]
    response = ben.respond(ann.id, request)
    for _ in range(1000):
        with contextlib.suppress(ValueError, GroupError):
            ann.replica.on_response(ben.id, request, Response.read(damaged(response)))
    assert ann.replica.roles == ben.replica.roles


def test_a_record_of_a_later_version_is_named(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(records, "VERSION", 2)
        record = records.sign(identity(1), "card")
    with pytest.raises(ValueError, match="version 2, and this release reads 1"):
        records.verify(record, "card")


@pytest.mark.parametrize("seed", [*range(6), *(pytest.param(n, marks=pytest.mark.slow) for n in range(6, 150))])
def test_random_histories_deliver_once_and_in_order(seed):
    chance, members, sent = random.Random(seed), group_of(5, "admin"), []
    for number in range(300):
        one, other = chance.sample(members, 2)
        dice = chance.random()
        if dice < 0.06:
            with contextlib.suppress(NotPermitted):
                role = chance.choice(["owner", "admin", "admin", "member", "viewer", None])
                one.replica.change(chance.choice(members).id, role)
        elif dice < 0.3:
            if one.replica.roles.get(one.id, "viewer") != "viewer":
                sent.append((one, number, one.send([number, bytes(2 * PIECE_BYTES if dice < 0.065 else 1)])))
        elif dice < 0.45:  # the response is lost
            other.respond(one.id, one.request(other))
            one.replica.on_failure(other.id)
        else:
            with contextlib.suppress(GroupError):
                one.exchange(other)
    for one in members * 4:
        one.sync(*(other for other in members if other is not one))

    # Two who were removed can lead each other to believe that they were not. The others do not list them.
    inside = [each for each in members if each.id in each.replica.roles]
    for one, other in itertools.permutations(inside, 2):
        if one.id in other.replica.roles and other.id in one.replica.roles:
            assert one.replica.roles == other.replica.roles
    listed = {one: [each for each in members if each.id in one.replica.roles] for one in members}
    agreed = [one for one in members if one not in inside or all(one in listed[each] for each in listed[one])]
    for sender, receiver in itertools.permutations(members, 2):
        got = [payload[0] for peer, payload in receiver.got if peer == sender.id]
        status = {number: each.status.get(receiver.id) for one, number, each in sent if one is sender}
        assert got == sorted(set(got))
        assert {number for number in status if status[number] == "delivered"} <= set(got)
        assert all(status[number] for number in got)
        assert sender not in agreed or ("pending" not in status.values() and sender.replica.log.size == 0)
