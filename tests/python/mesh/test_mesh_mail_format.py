"""Letters, and the kept samples of version 1."""

import random
import shutil
from collections import Counter
from pathlib import Path

import pytest

from peercore import Identity
from peercore.mailbox.box import Box
from peercore.mailbox.replays import ReplayGuard
from peercore.mesh.mail.letter import Letter, Serial, open_letter
from peercore.queue.offline_queue import PersistentOfflineQueue
from peercore.sealing import seal, unseal

SAMPLES = Path(__file__).parents[2] / "data/mesh_mail"
ANN, BEN, HUB = (Identity.from_seed(bytes([number]) * 32) for number in (1, 2, 3))
LETTER = Letter(Serial(b"session1", 7), "note", b"\x65hello", [b"proof"])
SEALED = (SAMPLES / "letter.bin").read_bytes()


async def test_the_kept_samples_open(tmp_path):
    assert open_letter(BEN, SEALED) == (ANN.peer_id, LETTER)
    assert ReplayGuard(SAMPLES / "handled.cbor").has_seen(ANN.peer_id, LETTER.serial)
    async with PersistentOfflineQueue(shutil.copy(SAMPLES / "letters.db", tmp_path)) as queue:
        box = Box(queue, BEN.peer_id, Counter())
        await box.reconcile()
        (held,) = box.backlog.mails.values()
        assert (Serial.of(held.id), await box.read(held)) == (LETTER.serial, SEALED)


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
