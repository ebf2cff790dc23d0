"""Members without sockets: keys, forgeries, malformed input, and random histories with lost responses."""

import base64
import contextlib
import itertools
import random
from collections import Counter

import pytest
from nacl.secret import Aead
from node_pairs import identity

from peercore import cbor
from peercore.groups import GroupError, InvalidToken, NotPermitted, history, records
from peercore.groups.history import History
from peercore.groups.invitation import read_token, write_token
from peercore.groups.records import Offer, OfferResponse, Request, Response
from peercore.groups.replica import Replica, history_for, unknown_group
from peercore.groups.sending import PIECE_BYTES, SendLog
from peercore.sealing import unseal
from peercore.signed import Forged
from tests.python.groups.members import sign

pytestmark = pytest.mark.integration


class Member:
    """A replica, driven as a session drives it."""

    def __init__(self, number):
        self.identity = identity(number)
        self.id, self.replica, self.got = self.identity.peer_id, None, []

    def adopt(self, history, last=0, started_at=0):
        self.replica = Replica(self.identity, history, SendLog(self.identity, history.id, last, started_at=started_at))

    def restart(self, last, at):
        """Begin a run with an empty backlog, whose numbers follow `last`."""
        self.adopt(self.replica.history, last, at)

    def change(self, target, role):
        self.replica.commit(self.replica.draft(target, role))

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
            if (found := history_for(self.identity, request.group, request.changes)) is None:
                return unknown_group(self.identity)
            self.adopt(found)
        try:
            back_dated = self.replica.on_request(peer, request)
        except ValueError as error:  # it has dropped a change since its last response; the sender will ask again
            raise GroupError(error) if "before its parents" in str(error) else error from None
        messages, refusal = self.replica.receive(peer, request)
        self.handle(peer, request.stream, messages)
        response = self.replica.response(peer, request, back_dated, refusal, busy=False, has_handler=True)
        return Response.read(cbor.decode(cbor.encode(response)))

    def handle(self, author, stream, messages):
        for message in messages:
            self.got.append((author, cbor.decode(message.data)))
            self.replica.inbox_of(author).handled(stream, message.number)

    def take_offer(self, peer, offer):
        offer = Offer.read(cbor.decode(cbor.encode(offer)))
        newest = self.replica.check_offer(peer, offer)
        messages, refusal = self.replica.receive_copies(peer, offer, newest)
        self.handle(newest.author, newest.stream, messages)
        response = self.replica.offer_response(newest, busy=False, is_wanted=not refusal)
        return OfferResponse.read(cbor.decode(cbor.encode(response)))

    def pass_on(self, other):
        """Offer all copies, and return the offers."""
        replica, offers = self.replica, []
        for stream in replica.copies.streams.values():
            last, pieces = None, []
            while any(replica.copies.due(stream, other.id)) and (last is None or pieces):
                offers.append(replica.offer(stream, last, pieces, [batch.pieces[number] for batch, number in pieces]))
                last = other.take_offer(self.id, offers[-1])
                pieces = replica.on_offer_response(other.id, stream, last)
        return offers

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
    content = [], first.id, "owner", [b"no nonce: seeds repeat"], b"", b"", 0, b"", b""
    first.adopt(History(sign(first.identity, "change", *content)))
    for other in others:
        first.change(other.id, role)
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


def with_later_field(author, kind, record):
    return sign(author.identity, kind, *cbor.decode(record[:-64])[2], "later")


@pytest.mark.parametrize("version", [2, 3])
def test_a_message_arrives_in_spite_of_what_a_later_release_adds(version):
    ann, ben = group_of(2)
    ann.send("x")
    request = ann.request(ben)
    (piece,), report = request.pieces, cbor.decode(ann.replica.log.progress()[:-64])[2]
    request = request._replace(
        pieces=[[with_later_field(ann, "batch", piece.header), *piece[1:], "later"]],
        progress=sign(ann.identity, "progress", *report, "later", version=version),
    )
    ben.respond(ann.id, [*request, "later"])
    assert ben.got == [(ann.id, "x")]


def test_what_may_restrict_is_refused_with_a_later_field_but_is_no_forgery():
    ann, _ = group_of(2)
    own = ann.replica.history
    checkpoint = own._with_checkpoint(ann.identity, 9).root.record
    content = cbor.decode(checkpoint[:-64])[2]
    content[2][0].append("later")
    for record in (
        with_later_field(ann, "change", own.records()[-1]),
        with_later_field(ann, "checkpoint", checkpoint),
        sign(ann.identity, "checkpoint", *content),
    ):
        with pytest.raises(ValueError, match="expected an array") as refusal:
            History.of([own.first, record])
        assert not isinstance(refusal.value, Forged)
    record = base64.urlsafe_b64decode(write_token(ann.identity, own, "member", 1e12, []).removeprefix("group-") + "===")
    token = base64.urlsafe_b64encode(with_later_field(ann, "invitation", record)).decode().rstrip("=")
    assert read_token(token).inviter == ann.id
    with pytest.raises(InvalidToken):
        read_token(token, is_strict=True)


def test_every_member_changes_its_key_when_it_learns_of_a_removal_or_an_addition():
    ann, ben, cat = group_of(3)
    keys = []
    for target, role in [(cat.id, None), (cat.id, "member"), (cat.id, "viewer")]:
        ben.send("x")
        keys.append(key_in(ben.request(ann), ann))
        ben.sync(ann)
        ann.change(target, role)
        ann.sync(ben)
    assert len(set(keys)) == 3


def test_who_was_removed_neither_reads_nor_speaks():
    ann, ben, cat = group_of(3)
    pending, late = ann.send("before"), cat.send("unaware")
    ann.change(cat.id, None)
    ann.send("after")
    assert ben.respond(ann.id, ann.request(ben)).position == 2
    assert ben.respond(cat.id, cat.request(ben)).refusal
    ann.sync(cat, ben)
    assert (cat.got, ben.got) == ([], [(ann.id, "before"), (ann.id, "after")])
    assert pending.status == {ben.id: "delivered", cat.id: "failed"}
    assert late.status == {ann.id: "failed", ben.id: "failed"}


def test_who_was_removed_gets_no_identity_in_and_no_message_out_through_a_member_that_was_away():
    (ann, ben, cat, dan), eve = group_of(4), Member(9)
    ann.change(ben.id, "owner")
    ann.sync(ben, cat, dan)
    ben.change(ann.id, None)
    ben.sync(dan)
    ann.change(eve.id, "owner")
    ann.sync(eve)
    for one in (ann, eve):
        one.send("x")
        one.sync(cat)
    for _ in range(2):
        cat.pass_on(dan)
        cat.sync(dan)
    assert (dan.got, cat.replica.roles.keys()) == ([], {ben.id, cat.id, dan.id})
    assert dan.replica.roles == cat.replica.roles


def test_who_joins_gets_only_what_is_later():
    (ann, ben), cat = group_of(2), Member(9)
    ann.send("before")
    ann.change(cat.id, "viewer")
    ann.send("after")
    ann.sync(cat)
    assert cat.got == [(ann.id, "after")]
    cat.send("a viewer's")
    cat.sync(ben)
    assert ben.got == []


def test_what_was_sent_before_leaving_arrives_after_the_news_but_nothing_later():
    ann, ben, cat = group_of(3)
    cat.send("bye")
    cat.change(cat.id, None)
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


def test_a_member_gets_copies_in_order_and_only_from_its_admission_on():
    (ann, ben, cat), dan = group_of(3), Member(9)
    ben.send(1)
    ann.change(dan.id, "viewer")
    ann.sync(ben, cat, dan)
    receipt = ben.send(2)
    ben.sync(ann)
    ann.pass_on(dan)
    assert dan.got == [(ben.id, 2)]
    dan.pass_on(cat)
    assert cat.got == []  # or the author would take the first for delivered
    ann.pass_on(cat)
    ben.sync(cat, dan)
    assert (cat.got, set(receipt.status.values())) == ([(ben.id, 1), (ben.id, 2)], {"delivered"})


@pytest.mark.parametrize("admission_arrives_first", [False, True])
def test_a_member_admitted_from_an_outdated_list_gets_no_earlier_copies(admission_arrives_first):
    (ann, ben, cat), dan = group_of(3, "admin"), Member(9)
    ben.change(Member(8).id, "member")
    ben.send("before")
    ann.change(dan.id, "member")  # at the same depth as the change that ann has missed
    for each in (ann, ben) if admission_arrives_first else (ben, ann):
        each.sync(cat)
    cat.sync(ann, ben, dan)
    assert cat.pass_on(dan) == []

    ben.send("after")
    ben.sync(cat)
    cat.pass_on(dan)
    cat.pass_on(ann)
    assert dan.got == [(ben.id, "after")]
    assert ann.got == [(ben.id, "before"), (ben.id, "after")]


@pytest.mark.parametrize("is_reloaded", [False, True])
def test_a_checkpoint_does_not_give_earlier_copies_to_a_later_member(is_reloaded):
    (ann, ben, cat), dan = group_of(3, "admin"), Member(9)
    ben.change(Member(8).id, "member")
    ben.send("before")
    ann.change(dan.id, "member")
    ann.replica.commit(ann.replica.history._with_checkpoint(ann.identity, ann.replica.history.depth + 1))
    ann.sync(ben, cat, dan)
    ben.sync(cat)
    if is_reloaded:
        (stream,) = cat.replica.copies.streams.values()
        cat.adopt(History.of(cat.replica.history.records()))
        cat.replica.copies.add(records.Header.read(stream.newest), *stream.batches)
    cat.sync(ann, dan)
    cat.pass_on(dan)
    cat.pass_on(ann)
    assert (dan.got, ann.got) == ([], [(ben.id, "before")])


def test_copies_of_an_earlier_release_are_passed_on():
    ann, ben, cat = group_of(3)
    ben.replica.log.begin_epoch(records.digest(b"lists no members"), ben.replica.history.depth, [ann.id, cat.id])
    ben.send("x")
    ben.sync(ann)
    ann.pass_on(cat)
    assert cat.got == [(ben.id, "x")]


def test_a_member_gets_its_copies_although_a_checkpoint_has_missed_its_admission():
    (ann, ben, cat), dan = group_of(3, "admin"), Member(9)
    ann.replica.commit(ann.replica.history._with_checkpoint(ann.identity, ann.replica.history.depth + 1))
    ben.change(dan.id, "member")
    ben.change(Member(8).id, "member")
    ben.send("x")
    ann.sync(ben, cat)
    ben.sync(cat)
    cat.sync(dan)
    cat.pass_on(dan)
    assert dan.got == [(ben.id, "x")]


def test_a_member_that_is_briefly_removed_still_passes_on_its_copies():
    ann, ben, cat, dan = group_of(4)
    ben.send("x")
    ben.sync(cat)
    for role in (None, "member"):
        ann.change(cat.id, role)
        ann.sync(cat, dan)
    cat.pass_on(dan)
    assert dan.got == [(ben.id, "x")]


@pytest.mark.parametrize("restarts", [1, 3])
@pytest.mark.parametrize("seconds_apart", [0, 60])
def test_the_copy_of_a_failed_message_does_not_follow_those_of_a_later_run(restarts, seconds_apart):
    ann, ben, cat = group_of(3)
    for run in range(1, restarts + 1):
        ben.send("failed for cat")
        ben.sync(ann)
        ben.restart(last=run, at=run * seconds_apart)
    ben.send("later")
    ben.sync(cat)
    ann.pass_on(cat)
    ann.replica.prune_copies()
    assert (cat.got, ann.replica.copies.size) == ([(ben.id, "later")], 0)


def test_a_copy_is_dropped_if_a_later_run_overtakes_it_on_the_way():
    ann, ben, cat = group_of(3)
    ben.send("failed for cat")
    ben.sync(ann)
    (stream,) = ann.replica.copies.streams.values()
    response = cat.take_offer(ann.id, ann.replica.offer(stream, None, [], []))
    pieces = ann.replica.on_offer_response(cat.id, stream, response)
    ben.restart(last=1, at=60)
    ben.send("later")
    ben.sync(cat)
    cat.take_offer(ann.id, ann.replica.offer(stream, response, pieces, stream.batches[0].pieces))
    assert cat.got == [(ben.id, "later")]


@pytest.mark.parametrize("is_of_an_earlier_release", [False, True])
@pytest.mark.parametrize("restarts_again", [False, True])
def test_the_copy_of_a_message_that_its_author_has_forgotten_arrives_late(is_of_an_earlier_release, restarts_again):
    ann, ben, cat = group_of(3)
    ben.send("forgotten")
    ben.sync(ann)
    ben.restart(last=0, at=60)
    if is_of_an_earlier_release:
        ben.replica.log.stream = random.Random(1).randbytes(16)
    ben.send("has the same number")
    ben.sync(cat)
    if restarts_again:
        ben.restart(last=1, at=120)
    ben.send("later")
    ben.sync(cat)
    ann.pass_on(cat)
    assert [payload for _, payload in cat.got] == ["has the same number", "later", "forgotten"]


def test_copies_arrive_after_their_author_was_restored_from_a_backup():
    ann, ben, cat = group_of(3)
    ben.restart(last=100, at=60)
    ben.send("before the restore")
    ben.sync(ann, cat)
    ben.restart(last=50, at=120)
    ben.send("after it")
    ben.sync(ann)
    ann.pass_on(cat)
    assert cat.got == [(ben.id, "before the restore"), (ben.id, "after it")]


def test_a_long_epoch_counts_towards_the_backlog():
    ann, ben = group_of(2)
    log = ann.replica.log
    log.begin_epoch(records.epoch_of(b"", [], map(str, range(1000))), 1, [ben.id])
    ann.send("x")
    assert log.size == log.batches[0].size > 4000


def test_copies_are_dropped_when_all_have_them_or_their_author_is_removed():
    ann, ben, cat = group_of(3)
    for others in ([ann], [ann, cat]):
        ben.send("x")
        ben.sync(*others)
        ben.replica.progress = ben.replica.log.progress()
        ben.sync(ann)
        ann.replica.prune_copies()
        assert bool(ann.replica.copies.size) == (cat not in others)
    ben.send("last")
    ben.sync(ann)
    ann.change(ben.id, None)
    ann.replica.prune_copies()
    assert (ann.replica.copies.streams, ann.replica.copies.size_in_memory) == ({}, 0)


@pytest.mark.parametrize(
    ("pause", "is_author_present", "owed"), [(5, True, [2]), (5, False, [1, 2]), (40, True, [1, 2])]
)
def test_copies_are_given_up_after_a_minute_of_refusals_while_their_author_is_there(pause, is_author_present, owed):
    ann, ben, cat = group_of(3)
    ben.send("refused")
    ben.sync(ann)
    (stream,) = ann.replica.copies.streams.values()
    stream.on_refused(cat.id, 0, is_author_present=is_author_present)
    ben.send("later")
    ben.sync(ann)
    for now in range(pause, 90, pause):
        stream.on_refused(cat.id, now, is_author_present=is_author_present)
    assert [batch.last for batch in ann.replica.copies.due(stream, cat.id)] == owed


@pytest.mark.parametrize("first_to_tell", [0, 1], ids=["senior", "junior"])
@pytest.mark.parametrize("role", [None, "viewer"])
def test_of_two_owners_who_revoke_each_other_at_once_the_first_to_tell_a_member_stays(first_to_tell, role):
    ann, ben, cat = members = group_of(3)
    ann.change(ben.id, "owner")
    ann.sync(ben, cat)
    ann.change(ben.id, role)
    ben.change(ann.id, role)
    winner, loser = members[first_to_tell], members[1 - first_to_tell]
    for one in [winner, loser] * 3:
        one.sync(cat)
    for one in members:
        assert (one.replica.roles[winner.id], one.replica.roles.get(loser.id)) == ("owner", role)


def mutated(value, chance):
    """Return a value with one part, at any depth, replaced, left out or cut."""
    if isinstance(value, (list, tuple)) and value and chance.random() < 0.85:
        at = chance.randrange(len(value))
        return [*value[:at], *[mutated(value[at], chance)] * (chance.random() < 0.9), *value[at + 1 :]]
    if isinstance(value, bytes) and chance.random() < 0.5:
        return value[: chance.randrange(len(value) + 1)]
    return chance.choice([None, True, 0, 1, -1, 2**63 - 1, 2**64, 1.5, "", "owner", b"", bytes(32), [], [[]], {}])


@pytest.mark.parametrize("seed", range(3))
def test_every_decoder_refuses_damage_that_has_a_good_signature(seed):
    chance, (ann, ben, cat) = random.Random(seed), group_of(3)
    ann.send("whole")
    ann.sync(ben)
    offer, own = ben.pass_on(cat)[-1], ann.replica.history
    change, checkpoint = own.records()[-1], own._with_checkpoint(ann.identity, 9).root.record
    token = write_token(ann.identity, own, "member", 1e12, ["tcp://127.0.0.1:1"])
    invitation = base64.urlsafe_b64decode(token.removeprefix("group-") + "===")
    request, (piece,) = ann.request(cat)._replace(progress=ann.replica.log.progress()), offer.pieces

    def resigned(record, kind):
        content = mutated(cbor.decode(record[:-64])[2], chance)
        return sign(ann.identity, kind, *(content if isinstance(content, list) else [content]))

    def as_token(record):
        return base64.urlsafe_b64encode(record).decode().rstrip("=")

    attempts = [
        lambda: cat.respond(ann.id, mutated(request, chance)),
        lambda: cat.respond(ann.id, request._replace(changes=[resigned(change, "change")])),
        lambda: cat.respond(ann.id, request._replace(changes=[own.first, resigned(checkpoint, "checkpoint")])),
        lambda: cat.take_offer(ben.id, mutated(offer, chance)),
        lambda: cat.take_offer(ben.id, offer._replace(newest=resigned(offer.newest, "batch"))),
        lambda: cat.take_offer(ben.id, offer._replace(pieces=[[resigned(piece[0], "batch"), *piece[1:]]])),
        lambda: OfferResponse.read(mutated(list(cat.take_offer(ben.id, offer)), chance)),
        lambda: Response.read(mutated(list(cat.respond(ann.id, request)), chance)),
        lambda: History.of([resigned(own.first, "change")]),
        lambda: History.of([own.first, resigned(checkpoint, "checkpoint")]),
        lambda: read_token(as_token(resigned(invitation, "invitation"))).check(own, cat.id, 0.0),
    ]
    for attempt in attempts:
        refused = 0
        for _ in range(100):
            cat.replica.commit(own.copy())
            try:
                attempt()
            except ValueError, GroupError:
                refused += 1
            assert History.of(cat.replica.history.records()).view.roles == cat.replica.roles
        assert refused or attempt is attempts[5]  # a bad piece is refused in the response
    assert cat.got == [(ann.id, "whole")]


def test_damaged_requests_and_responses_are_refused_and_deliver_nothing_else():
    chance, (ann, ben) = random.Random(1), group_of(2)
    ann.change(identity(9).peer_id, "member")
    ann.send("whole")
    request = ann.request(ben)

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


def test_a_record_of_a_later_version_is_named():
    with pytest.raises(ValueError, match="version 3, and this release reads version 2: upgrade peercore"):
        records.CHANGE.open(sign(identity(1), "change", version=3))


def test_records_have_the_documented_envelope():
    ann, content = identity(1), [b"request", b"data"]
    assert records.RESPONSE.sign(ann, *content) == sign(ann, "response", *content)
    assert records.RESPONSE.open(sign(ann, "response", *content, b"more")).content == content


@pytest.mark.parametrize("seed", [*range(6), *(pytest.param(n, marks=pytest.mark.soak) for n in range(6, 150))])
@pytest.mark.parametrize("compact_after", [3, 1000])
def test_random_histories_converge_and_deliver_once_and_in_order(seed, compact_after, monkeypatch):
    monkeypatch.setattr(history, "COMPACT_AFTER", compact_after)
    chance, members, sent = random.Random(seed), group_of(5, "admin"), []
    for number in range(300):
        one, other = chance.sample(members, 2)
        dice = chance.random()
        if dice < 0.1:
            with contextlib.suppress(NotPermitted):
                role = chance.choice(["owner", "admin", "admin", "member", "viewer", None])
                one.change(chance.choice(members).id, role)
        elif dice < 0.3:
            if one.replica.roles.get(one.id, "viewer") != "viewer":
                sent.append((one, number, one.send([number, bytes(2 * PIECE_BYTES if dice < 0.105 else 1)])))
        elif dice < 0.45:  # the response is lost
            with contextlib.suppress(GroupError):
                other.respond(one.id, one.request(other))
            one.replica.on_failure(other.id)
        elif dice < 0.55:
            one.replica.progress = one.replica.log.progress()
            one.replica.prune_copies()
            with contextlib.suppress(GroupError):
                one.pass_on(other)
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
    for one in members:
        statuses = Counter(status for sender, _, each in sent if sender is one for status in each.status.values())
        log = one.replica.log
        assert statuses == Counter(delivered=log.delivered, failed=log.failed, pending=log.pending)
        assert History.of(one.replica.history.records()).view.roles == one.replica.roles
    for sender, receiver in itertools.permutations(members, 2):
        got = [payload[0] for peer, payload in receiver.got if peer == sender.id]
        status = {number: each.status.get(receiver.id) for one, number, each in sent if one is sender}
        assert got == sorted(set(got))
        assert {number for number in status if status[number] == "delivered"} <= set(got)
        assert all(status[number] for number in got)
        assert sender not in agreed or ("pending" not in status.values() and sender.replica.log.size == 0)
