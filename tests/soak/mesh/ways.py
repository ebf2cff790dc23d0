"""The ways in which members reach each other, and the ids of their messages."""

from __future__ import annotations

from typing import NamedTuple

from tests.soak.mesh.seats import SHARERS

CALL, TOOL, MAIL, TOPIC, GROUP, EVENT, TASK, WRITE = "call", "tool", "mail", "topic", "group", "event", "task", "write"
"""A tool is called over HTTP through the gateway. A write need not arrive: the ledger looks for it at rest."""
SHARED = "shared"
"""A task whose job is in PostgreSQL."""
KEYS = 8
"""Each member's writes go round so many keys, so that the state does not grow."""


class Id(NamedTuple):
    """A message's id. Those of one sender compare in the order of its calls."""

    sender: str
    life: int
    number: int

    @classmethod
    def read(cls, text: str) -> Id:
        sender, life, number = text.split(".")
        return cls(sender, int(life), int(number))

    @property
    def key(self) -> str:
        """Where the write with this id goes in the shared map."""
        return f"{self.sender}/{self.number % KEYS}"


def way_of_jobs(submitter: str) -> str:
    """Return `TASK` or `SHARED`."""
    return SHARED if submitter in SHARERS else TASK
