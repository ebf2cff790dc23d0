"""The base class of the broker transports, which keeps a node's logins and its connections.

Peers advertise broker addresses without credentials. To dial them, a node reuses the login that it was given for the
same broker in any other address. All streams with the same broker and login share one `Connection`.
"""

from __future__ import annotations

import asyncio
import weakref
from collections import Counter
from typing import ClassVar

from peercore.transports.brokers.address import Broker, Login, parse
from peercore.transports.brokers.client import Client
from peercore.transports.brokers.connection import Connection
from peercore.transports.host import Host, Transport
from peercore.transports.stream import Stream

BROKER_COUNTERS = ("broker_foreign_messages", "broker_stale_messages", "broker_resends", "broker_disconnects")

_logins: weakref.WeakKeyDictionary[Host, dict[Broker, Login]] = weakref.WeakKeyDictionary()
"""Each node's logins. They are kept here because a restarted node gets new transports, but keeps its peers."""


class BrokerTransport(Transport):
    """A transport over a message broker. A subclass sets `client` to the adapter for its library."""

    client: ClassVar[type[Client]]

    def __init__(self, host: Host) -> None:
        super().__init__(host)
        self._logins = _logins.setdefault(host, {})
        self._connections: dict[tuple[Broker, Login], Connection] = {}
        self._counts = Counter(dict.fromkeys(BROKER_COUNTERS, 0))

    def check(self, address: str) -> None:
        broker, login, _ = parse(address)
        if login != Login():
            self._logins.setdefault(broker, login)

    def may_dial_learned(self, address: str) -> bool:
        broker, _, _ = parse(address)
        # A Unix socket may be any service of this host, and many of those trust whoever connects.
        is_known = broker in self._logins or any(broker == known for known, _ in self._connections)
        return is_known or not broker.scheme.endswith("+unix")

    async def listen(self, address: str) -> str:
        broker, login, subject = parse(address)
        await self._connection(broker, login).listen(subject)
        self._prefer(broker, login)
        return address

    async def dial(self, address: str, peer_id: str) -> Stream:
        broker, login, subject = parse(address)
        stream = await self._connection(broker, login).dial(subject, peer_id)
        self._prefer(broker, login)
        return stream

    def stats(self) -> dict[str, int]:
        return dict(self._counts)

    async def close(self) -> None:
        await asyncio.gather(*(connection.close() for connection in self._connections.values()))

    def _prefer(self, broker: Broker, login: Login) -> None:
        """Remember a login that has worked, in place of one that may be untested."""
        if login != Login():
            self._logins[broker] = login

    def _connection(self, broker: Broker, login: Login) -> Connection:
        if login == Login():
            login = self._logins.get(broker, login)
        if (broker, login) not in self._connections:
            self._connections = {key: each for key, each in self._connections.items() if not each.is_idle}
            self._connections[broker, login] = Connection(self.host, broker, login, self.client, self._counts)
        return self._connections[broker, login]
