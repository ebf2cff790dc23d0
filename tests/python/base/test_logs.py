"""Text from peers and users stays text in every log line."""

import logging
import re
from pathlib import Path

import peercore
from peercore import Identity, Node
from peercore.base.logs import get_logger, printable
from peercore.services.persistent_offline_queue import DeliveryWorker, PersistentOfflineQueue

FORGED = "bob\nERROR a line of its own \x1b[31m"
ESCAPED = "bob\\nERROR a line of its own \\x1b[31m"


def test_only_what_is_not_printable_is_escaped():
    assert printable("grün 漢字 🙂") == "grün 漢字 🙂"
    assert printable("a\x1b[0m\x9b\u202e\ud800\n") == "a\\x1b[0m\\x9b\\u202e\\ud800\\n"


def test_every_logger_of_the_package_escapes():
    package = Path(peercore.__file__).parent
    plain = [path.name for path in package.rglob("*.py") if re.search(r"= logging\.getLogger", path.read_text())]
    assert plain == ["logs.py"]


async def test_ids_in_a_message_are_escaped(tmp_path, caplog):
    async with PersistentOfflineQueue(tmp_path / "queue.db") as queue:
        await queue.enqueue("alice", FORGED, "note", {}, max_retries=1, message_id=FORGED)
        async with DeliveryWorker(queue, lambda message: False) as worker:
            await worker.idle()
    assert ESCAPED in caplog.text
    assert FORGED not in caplog.text


async def test_an_exception_that_quotes_a_peer_is_escaped_and_keeps_its_frames(caplog):
    def refuse(message):
        raise ValueError(message.payload)

    async with Node(Identity.create()) as alice, Node(Identity.create()) as bob:
        bob.on("note", refuse)
        bob.on("ping", lambda message: None)
        alice.add_peer(bob.peer_id, bob.addresses[0])
        await alice.send(bob.peer_id, "note", FORGED)
        await alice.request(bob.peer_id, "ping")
    assert f"\nValueError: {ESCAPED}\n" in caplog.text
    assert ", in refuse\n" in caplog.text


def test_lines_of_the_stack_on_the_same_logger_are_left_alone(caplog):
    get_logger("services.peer_service")
    logging.getLogger("services.peer_service").warning("two\nlines")
    assert caplog.messages == ["two\nlines"]
