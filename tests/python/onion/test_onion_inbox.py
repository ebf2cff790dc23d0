"""What comes over onion relays is handled once, however often it is sent, and in bounded memory."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from typing import Any

import pytest
from waiting import until

from peercore import Identity, Node, _core
from peercore.cbor import decode, encode
from peercore.node import Protocol
from peercore.onion import inbox as inbox_module
from peercore.onion.inbox import ANSWER, RECEIPT, Inbox


class Desk:
    """An inbox, what its handler was given, and what was answered."""

    def __init__(self) -> None:
        self.handled: list[Any] = []
        self.answers: list[Any] = []
        self.work: dict[Any, Callable[[], Any]] = {}
        node = Node(Identity.create())
        node.on("ask", self._handle)
        self.inbox = Inbox(_core.OnionCodec(), Protocol(node), lambda *_: None, frozenset())

    def _handle(self, message: Any) -> Any:
        self.handled.append(message.payload)
        return self.work[message.payload]() if message.payload in self.work else message.payload

    def take(self, number: int, payload: Any = None, way: str = ANSWER) -> None:
        """Let the message with a number come."""
        body = encode({"type": "ask", "payload": payload, way: []})
        self.inbox.take_message(number.to_bytes(16, "big"), body, lambda answer: self.answers.append(decode(answer)))


def test_a_message_that_comes_again_is_answered_and_not_handled() -> None:
    desk = Desk()
    for _ in range(3):
        desk.take(1, "one")
        desk.take(2, "two", RECEIPT)
    assert desk.handled == ["one", "two"]
    assert desk.answers == [{"payload": "one"}, {}] * 3
    assert desk.inbox.counts["repeated"] == 4


def test_large_answers_are_not_kept_for_ever(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inbox_module, "_MAX_RESPONSE_BYTES", 1000)
    desk = Desk()
    for number in range(5):
        desk.take(number, bytes(400))
    desk.answers.clear()
    for number in range(5):
        desk.take(number, bytes(400))
    assert len(desk.handled) == 5
    assert ["failure" in answer for answer in desk.answers] == [True, True, True, False, False]


def test_the_oldest_messages_are_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inbox_module, "_MAX_REMEMBERED", 3)
    desk = Desk()
    for number in (1, 2, 3, 4, 4, 3, 2, 1):
        desk.take(number, number)
    assert desk.handled == [1, 2, 3, 4, 1]


def test_what_is_no_message_is_counted() -> None:
    desk = Desk()
    for body in (b"", b"\xff", encode(1), encode({}), encode({"type": 1}), encode({"type": "a", "answer": ["x"]})):
        desk.inbox.take_message(b"x" * 16, body, desk.answers.append)
    desk.inbox.take(b"short")
    assert desk.inbox.counts["unreadable"] == 7
    assert not desk.answers


def test_a_failure_may_name_a_file_whose_name_is_no_utf8() -> None:
    desk = Desk()

    def fail() -> None:
        raise ValueError(os.fsdecode(b"M\xfcller.txt"))

    desk.work["read"] = fail
    desk.take(1, "read")
    assert desk.answers == [{"failure": r"ValueError: M\udcfcller.txt"}]


async def test_a_message_that_is_being_handled_is_not_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inbox_module, "_MAX_REMEMBERED", 3)
    desk, go_on = Desk(), asyncio.Event()
    desk.work["wait"] = go_on.wait
    desk.take(0, "wait")
    for number in range(2, 10):
        desk.take(number, number)
    desk.take(0, "wait")
    go_on.set()
    await until(lambda: desk.answers.count({"payload": True}) == 2)
    assert len(desk.handled) == 9


async def test_a_message_that_comes_time_and_again_while_it_is_handled_takes_no_more_room() -> None:
    desk, go_on = Desk(), asyncio.Event()
    desk.work["wait"] = go_on.wait
    for _ in range(1000):
        desk.take(0, "wait")
    go_on.set()
    await until(lambda: desk.answers)
    assert desk.answers == [{"payload": True}] * inbox_module._MAX_RETURN_PATHS
