"""The account of all messages: what their senders were told, and where they arrived how often."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field

from tests.soak.journal import ACCEPTED, ARRIVED, REFUSED, SENDING

ONCE, ONCE_A_LIFE, AT_LEAST_ONCE = "once", "once a life", "at least once"
PROMISES = {
    "link": ONCE_A_LIFE,
    "request": ONCE_A_LIFE,
    "onion": ONCE_A_LIFE,
    "hops": ONCE_A_LIFE,
    "http": ONCE,
    "queue": AT_LEAST_ONCE,
    "call": ONCE,
    "tool": ONCE,
    "group": ONCE_A_LIFE,
    "topic": ONCE,
    "mail": ONCE_A_LIFE,
}
"""Way -> how often an accepted message arrives. "once a life": a receiver that was killed may get it again."""


@dataclass(slots=True)
class _Message:
    to: str = ""
    told: str = ""
    arrivals: list[tuple[str, int]] = field(default_factory=list)


@dataclass
class Account:
    """The messages of one way.

    accepted, refused, unsure: what their senders were told; one that was killed was told nothing. again: arrivals after
    a message's first one. The others have to be 0: lost: accepted and not arrived. undone: refused and arrived all the
    same. twice: arrived more often than promised. astray: arrived at the wrong agent, or was never sent.
    """

    promise: str
    sent: int = 0
    accepted: int = 0
    refused: int = 0
    unsure: int = 0
    arrived: int = 0
    again: int = 0
    lost: int = 0
    undone: int = 0
    twice: int = 0
    astray: int = 0

    @property
    def balances(self) -> bool:
        """Whether all is as it should be."""
        return not (self.lost or self.undone or self.twice or self.astray)


class Ledger:
    """Takes in the journals of all agents, in whatever order their lines come."""

    def __init__(self, promises: Mapping[str, str] = PROMISES) -> None:
        self._promises = promises
        self._messages: dict[tuple[str, str], _Message] = {}
        self._missing: set[tuple[str, str]] = set()

    def note(self, agent: str, life: int, mark: str, way: str, message_id: str, more: str = "") -> None:
        """Take in what an agent said in one of its lives."""
        key = way, message_id
        message = self._messages.setdefault(key, _Message())
        if mark == SENDING:
            message.to = more
        elif mark == ARRIVED:
            message.arrivals.append((agent, life))
            self._missing.discard(key)
        else:
            message.told = mark
            if mark == ACCEPTED and not message.arrivals:
                self._missing.add(key)

    @property
    def missing(self) -> int:
        """How many messages were accepted and have not arrived yet."""
        return len(self._missing)

    def accounts(self) -> dict[str, Account]:
        """Add everything up."""
        found = {way: Account(promise) for way, promise in self._promises.items()}
        for (way, _), message in self._messages.items():
            self._enter(found[way], message)
        return found

    def faults(self) -> list[str]:
        """Return a line for each message that keeps an account from balancing."""
        found = []
        for (way, message_id), message in self._messages.items():
            alone = Account(self._promises[way])
            self._enter(alone, message)
            if not alone.balances:
                named = [name for name in ("lost", "undone", "twice", "astray") if asdict(alone)[name]]
                found.append(
                    f"{way} {message_id} to {message.to or '?'}: {', '.join(named)}; arrived {message.arrivals}"
                )
        return found

    def _enter(self, account: Account, message: _Message) -> None:
        here = Counter(message.arrivals)
        account.sent += bool(message.to)
        account.accepted += message.told == ACCEPTED
        account.refused += message.told == REFUSED
        account.unsure += message.told not in (ACCEPTED, REFUSED)
        account.arrived += bool(here)
        account.again += max(here.total() - 1, 0)
        account.lost += message.told == ACCEPTED and not here
        account.undone += message.told == REFUSED and bool(here)
        account.astray += any(agent != message.to for agent, _ in here)
        most = {ONCE: here.total(), ONCE_A_LIFE: max(here.values(), default=0), AT_LEAST_ONCE: 0}
        account.twice += most[account.promise] > 1
