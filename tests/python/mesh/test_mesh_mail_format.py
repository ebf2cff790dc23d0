"""Letters, and the kept samples of the files."""

import random
import shutil
from pathlib import Path

import pytest

from peercore import Identity
from peercore.mesh.mail.crashes import Crashes
from peercore.mesh.mail.dead_letters import DeadLetter, DeadLetterStore, Failure
from peercore.mesh.mail.letter import Letter, Serial, open_letter
from peercore.mesh.mail.retry_file import RetryFile, Retrying
from peercore.mesh.mail.store import Store
from peercore.sealing import seal, unseal

SAMPLES = Path(__file__).parents[2] / "data/mesh_mail"
ANN, BEN, HUB = (Identity.from_seed(bytes([number]) * 32) for number in (1, 2, 3))
LETTER = Letter(Serial(b"session1", 7), "note", b"\x65hello", [b"proof"])
SEALED = (SAMPLES / "letter.bin").read_bytes()


@pytest.mark.parametrize("files", [["letters.db", "handled.cbor"], ["version_1/mail.db", "version_1/handled.cbor"]])
async def test_the_kept_samples_open(tmp_path, files):
    assert open_letter(BEN, SEALED) == (ANN.peer_id, LETTER)
    for name in files:
        shutil.copy(SAMPLES / name, tmp_path)
    for _ in range(2):
        store = Store(tmp_path)
        (entry,) = await store.open()
        assert (entry.receiver, entry.sender, Serial.of(entry.id)) == (BEN.peer_id, ANN.peer_id, LETTER.serial)
        assert await store.read([entry.number]) == {entry.number: SEALED}
        assert store.is_handled(ANN.peer_id, LETTER.serial)
        assert not store.is_handled(ANN.peer_id, LETTER.serial._replace(number=8))
        await store.close()
        assert sorted(path.name for path in tmp_path.iterdir()) == ["handled.cbor", "mail.db"]


def test_the_kept_count_of_crashes_is_read_and_a_damaged_one_is_empty(tmp_path):
    sample, crashes = (SAMPLES / "version_1/crashes.cbor").read_bytes(), Crashes(tmp_path)
    for length in range(len(sample) + 1):
        (tmp_path / "crashes.cbor").write_bytes(sample[:length])
        crashes.open(lambda key: False)
        assert crashes.counts == ({LETTER.serial.message_id(ANN.peer_id): 1} if length == len(sample) else {})


async def test_the_kept_dead_letter_is_read_with_its_pending_replay(tmp_path):
    shutil.copy(SAMPLES / "version_1/dead_letters.db", tmp_path)
    store = DeadLetterStore(tmp_path)
    message_id = LETTER.serial.message_id(ANN.peer_id)
    assert await store.letters() == [DeadLetter(message_id, "ann", "note", "hello", "KeyError: 'tea'")]
    await store.refresh()
    assert list(store.requested) == [message_id]
    await store.add("new", "ann", "note", LETTER.payload, Failure("OSError", 7.0))
    assert [letter.failed_at for letter in await store.letters()] == [None, 7.0]


async def test_the_kept_dead_letter_has_its_failure_time(tmp_path):
    shutil.copy(SAMPLES / "version_1/dead_letters_with_times.db", tmp_path / "dead_letters.db")
    assert [letter.failed_at for letter in await DeadLetterStore(tmp_path).letters()] == [1_800_000_000]


async def test_the_kept_retry_is_read_and_stays_until_its_discard_is_done(tmp_path):
    shutil.copy(SAMPLES / "version_1/retrying.db", tmp_path)
    file = RetryFile(tmp_path)
    message_id = LETTER.serial.message_id(ANN.peer_id)
    await file.publish([], discarded=[])
    assert await file.messages() == [Retrying(message_id, "ann", "note", LETTER.payload, "OSError", 1_800_000_000)]
    await file.publish([], await file.requested_discards())
    assert await RetryFile(tmp_path).messages() == []


def test_only_its_receiver_can_read_a_letter_and_it_cannot_pass_it_on():
    with pytest.raises(ValueError, match="seal"):
        open_letter(HUB, SEALED)
    with pytest.raises(ValueError, match="another receiver"):
        open_letter(HUB, seal(HUB.public_key, unseal(BEN, SEALED)))


def test_every_changed_letter_is_refused():
    signed, chance = unseal(BEN, SEALED), random.Random(1)
    for place in range(len(signed)):
        changed = bytearray(signed)
        changed[place] ^= chance.randrange(1, 256)
        for content in (changed, signed[:place]):
            with pytest.raises(ValueError, match=r"."):
                open_letter(BEN, seal(BEN.public_key, content))
