"""What a recipient remembers, and its decoders on damaged input."""

import contextlib
import errno
import random
from pathlib import Path

import pytest
from node_pairs import identity

from peercore import cbor
from peercore.mailbox import replays
from peercore.mailbox.envelope import _CONTEXT, Letter, open_letter, seal_letter
from peercore.mailbox.replays import ReplayGuard
from peercore.sealing import seal

SAMPLE = Path(__file__).parents[2] / "data/mailbox/version_2/client.cbor"
ODD_VALUES = [None, True, -1, 2**63, 1.5, float("nan"), "x", b"x", [], [1], [[], 1.0], {}, {"a": 1}, {1: [1, 1.0]}]


def letter(number, expires=100.0):
    return Letter("m", "r", bytes(8), number, expires, "note", b"\0")


def seen(guard, numbers):
    return {number for number in numbers if guard.has_seen("s", letter(number))}


def damaged(data, chance):
    """Change some bytes of encoded CBOR, or one of its top values."""
    if chance.random() < 0.5:
        fields = cbor.decode(data)
        fields[chance.randrange(len(fields))] = chance.choice(ODD_VALUES)
        return cbor.encode(fields)
    at = chance.randrange(len(data))
    return data[:at] + chance.randbytes(chance.randrange(3)) + data[at + chance.choice([0, 1, 2, len(data)]) :]


def test_it_knows_exactly_the_letters_that_were_added_in_any_order(tmp_path):
    guard, numbers = ReplayGuard(tmp_path / "file"), random.Random(1).sample(range(5000), 2000)
    for number in numbers:
        guard.add("s", letter(number))
    guard.save(guard.encode())
    assert seen(ReplayGuard(tmp_path / "file"), range(6000)) == set(numbers)
    assert not guard.has_seen("another", letter(numbers[0]))


def test_its_folder_is_made_later_if_the_disk_is_full(tmp_path, monkeypatch):
    def no_room(*_, **__):
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(Path, "mkdir", no_room)
        guard = ReplayGuard(tmp_path / "new/file")
    guard.save(guard.encode())
    assert guard.path.exists()


def test_the_least_recently_used_block_is_forgotten_whenever_its_letters_expire(monkeypatch):
    monkeypatch.setattr(replays, "_MAX_BLOCKS", 2)
    guard = ReplayGuard(None)
    for number, expires in ((0, 1.0), (2000, 1e12), (1, 1.0), (4000, 1.0)):
        guard.add("s", letter(number, expires))
    assert seen(guard, [0, 1, 2, 2000, 4000]) == {0, 1, 4000}


def test_a_file_of_version_1_becomes_the_kept_one_of_version_2(tmp_path):
    (tmp_path / "file").write_bytes(cbor.encode([1, {f"s/{'0' * 16}": [3, 100.0], f"s/{'0' * 16}/1": [1, 100.0]}]))
    guard = ReplayGuard(tmp_path / "file")
    guard.add("s", letter(1030))
    assert guard.encode() == SAMPLE.read_bytes()
    kept = ReplayGuard(SAMPLE)
    assert seen(kept, range(2000)) == {0, 2, 3, 1030}
    kept.add("s", letter(1))
    assert seen(kept, [1]) == {1}


@pytest.mark.integration
def test_a_damaged_file_is_refused_by_name_or_works(tmp_path):
    chance, path, refusals = random.Random(2), tmp_path / "file", []
    for _ in range(1000):
        path.write_bytes(damaged(SAMPLE.read_bytes(), chance))
        try:
            guard = ReplayGuard(path)
        except ValueError as error:
            refusals.append(str(error))
        else:
            guard.add("s", letter(1031))
            assert seen(guard, [1031]) == {1031}
    assert len(refusals) > 500
    assert all(str(path) in each for each in refusals)


def test_a_damaged_envelope_is_refused_and_a_damaged_letter_is_refused_or_well_formed():
    chance, sender, recipient = random.Random(3), identity(1), identity(2)
    whole = letter(1)._replace(recipient=recipient.peer_id)
    envelope = seal_letter(sender, recipient.public_key, whole)
    for _ in range(300):
        with pytest.raises(ValueError, match=r"."):
            open_letter(recipient, "m", envelope[: chance.randrange(len(envelope))] + chance.randbytes(4))
        signed = damaged(cbor.encode(tuple(whole)), chance)
        sealed = seal(recipient.public_key, sender.public_key + sender.sign(_CONTEXT + signed) + signed)
        with contextlib.suppress(ValueError):
            assert list(map(type, open_letter(recipient, "m", sealed)[1])) == list(map(type, whole))
