"""Lends an address to a peer service for one send, without adding it to the service's ``peers``.

The registry may name an agent that is not in ``peers``, but most services send only to the ids in that dict. Adding a
key would fail every loop over the dict that is suspended at an ``await``, such as v1.2's health check. Replacing the
dict with a copy would lose the changes that the application makes to the other one.

A service whose ``send_message`` has a parameter ``registry_address`` simply gets the address. For any other, a `Lender`
replaces the service's ``peers`` attribute with an `_Overlay` while the send runs. The overlay shows the lent address to
the send, and passes everything else, including the application's loops and changes, to the original dict.

A ``send_message`` might also reach the dict by a reference that we cannot replace, such as a closure. Until the service
has read an address from the overlay, the address is therefore also in the original dict, but only while the send's own
code runs. It is taken out at each suspension, so no other task sees it there.

That leaves a service that reads such a reference from another task. It can be served only by keeping the key for the
whole send, which disturbs running loops. The `Lender` resorts to that if nothing else has ever worked.
"""

from __future__ import annotations

import enum
import functools
import inspect
import sys
from collections.abc import Callable, Coroutine, Iterator, Mapping, MutableMapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from peercore.base.logs import get_logger
from peercore.routing import steps
from peercore.routing.delivery import Outcome

logger = get_logger("services.message_router")

_Send = Callable[[], Coroutine[Any, Any, Outcome]]
_Attributes = list[tuple[Any, str]]  # the owner and name of each
_Peers = MutableMapping[str, Any]


@dataclass(eq=False)
class _Loan:
    """The address for one send.

    Applications add a peer if it is missing, so they must not see the loan. But a service may leave its lookups to a
    worker task or thread, which we cannot tell from the application. Each kind of lookup therefore finds the loan from
    anywhere until the send has made that lookup itself, and from then on only within the send.
    """

    peer: str
    address: str
    replaces: Any  # the peer's address in the dict, or None; once the application changes that, the loan is void
    is_public: bool  # every lookup finds the loan, because the service's worker repeats those of the send
    was_tested: bool = False  # the send has used ``in``, or has read the address
    was_read: bool = False  # the send has read the address
    was_found: bool = False  # the send or anybody else has read the address
    missed_test: bool = False  # an ``in`` from outside the send has missed the loan
    missed_read: bool = False  # a read from outside the send has missed the loan
    insertions: int = 0  # more than one means that the address was out of the original dict while the send waited

    @property
    def was_used(self) -> bool:
        """Whether the service has evidently got the address from the overlay."""
        return self.was_tested and self.was_found

    @property
    def was_hidden(self) -> bool:
        """Whether the service's worker may have missed the loan.

        Once the address has been read, a missed ``in`` does not count: handlers also test whether a sender is a peer.
        """
        return self.missed_read or (self.missed_test and not self.was_found)

    def is_valid_in(self, peers: _Peers) -> bool:
        return bool(own_address(peers, self.peer) == self.replaces)

    def is_visible_outside(self, *, reads: bool) -> bool:
        return self.is_public or not (self.was_read if reads else self.was_tested)


_own_loan: ContextVar[_Loan | None] = ContextVar("peercore_own_loan", default=None)
"""The loan of the send that is running. Tasks that the send starts inherit it."""


class _Overlay(dict[str, Any]):
    """Stands in for a service's ``peers`` while there are loans. Outside a send, only lookups by key see them.

    It is a dict with a copy of the entries, because serializers check for that type and read its storage directly.
    """

    def __init__(self, original: _Peers) -> None:
        super().__init__(original)
        self.original = original
        self.loans: dict[str, list[_Loan]] = {}
        self.attributes: _Attributes = []  # those that it replaces

    def _find_loan(self, peer: Any, *, reads: bool) -> _Loan | None:
        loans = self.loans.get(peer, ())
        own = _own_loan.get()
        if own is not None and own in loans:
            own.was_tested = True
            own.was_read |= reads
            visible = [own]
        else:
            visible = [loan for loan in loans if loan.is_visible_outside(reads=reads)]
        found = next((loan for loan in visible if loan.is_valid_in(self.original)), None)
        if found is not None:
            found.was_found |= reads
        elif not visible:
            for loan in loans:
                loan.missed_read |= reads
                loan.missed_test |= not reads
        return found

    def __contains__(self, peer: object) -> bool:
        return self._find_loan(peer, reads=False) is not None or peer in self.original

    def get(self, peer: str, default: Any = None) -> Any:
        loan = self._find_loan(peer, reads=True)
        return self.original.get(peer, default) if loan is None else loan.address

    def __getitem__(self, peer: str) -> Any:
        loan = self._find_loan(peer, reads=True)
        if loan is None and self._is_only_lent(peer):  # a caller that does not test first expects the peer
            loan = self.loans[peer][-1]
        return self.original[peer] if loan is None else loan.address

    def __delitem__(self, peer: str) -> None:
        self.pop(peer)

    def pop(self, peer: str, *default: Any) -> Any:
        if self._is_only_lent(peer) and not default:  # a service may remove the peer of a failed send
            return self[peer]
        super().pop(peer, None)
        return self.original.pop(peer, *default)

    def _is_only_lent(self, peer: str) -> bool:
        return peer in self.loans and peer not in self.original

    def __ior__(self, entries: Any) -> _Overlay:  # type: ignore[override, misc]
        self.update(entries)
        return self

    def __getattr__(self, name: str) -> Any:
        return getattr(self.original, name)  # for a mapping of the application's own class

    def _change(self, name: str, *arguments: Any, **keywords: Any) -> Any:
        result = getattr(self.original, name)(*arguments, **keywords)
        super().clear()
        super().update(self.original)
        return result

    def _read_all(self, name: str, *arguments: Any) -> Any:
        """Call a method that reads all entries. A send gets a snapshot with its own loan."""
        entries = self.original
        own = _own_loan.get()
        if own is not None and own in self.loans.get(own.peer, ()) and own.is_valid_in(entries):
            own.was_tested = True
            entries = {**entries, own.peer: own.address}
        return getattr(entries, name)(*arguments)

    def __reduce_ex__(self, protocol: Any) -> Any:
        return dict, (dict(self.original),)  # a copy or a pickle is a plain dict without the loans


for _name in ("__setitem__", "setdefault", "update", "popitem", "clear"):
    setattr(_Overlay, _name, functools.partialmethod(_Overlay._change, _name))
_OPERATORS = ("__iter__", "__reversed__", "__len__", "__eq__", "__ne__", "__or__", "__repr__")
for _name in (*_OPERATORS, "keys", "values", "items", "copy"):
    setattr(_Overlay, _name, functools.partialmethod(_Overlay._read_all, _name))
del _name


class _Inserted(str):
    """An address that `_inserted` has put into a dict. The type tells it from an equal one that the service has set."""

    replaces: Any = None  # the peer's own address, which is restored afterwards
    users = 0  # the blocks of `_inserted` that rely on it


def own_address(peers: Mapping[str, Any], peer: str) -> Any:
    """Return the address that the application has for a peer, or None. It may be hidden behind a lent one."""
    address = peers.get(peer)
    return address.replaces if type(address) is _Inserted else address


def without_loans(peers: Any) -> Any:
    """Return the application's own mapping, given the value of a service's ``peers``."""
    return peers.original if type(peers) is _Overlay else peers


class _Keys(enum.Enum):
    """Whether a service needs a lent address in the original dict while its send is suspended."""

    UNKNOWN = enum.auto()  # no send has found a lent address yet
    UNNEEDED = enum.auto()
    NEEDED = enum.auto()


class Lender:
    """Lends addresses to one peer service, and learns from each send how that service looks them up."""

    def __init__(self) -> None:
        self._inspected: Any = None  # the ``send_message`` that `_accepts_address` describes
        self._accepts_address = False
        self._attributes: _Attributes = []  # those that held the peers at the last search
        self._reads_overlay = False
        self._needs_public_loans = False
        self._keys = _Keys.UNKNOWN
        self._has_logged_repeat = False

    def accepts_address(self, service: Any) -> bool:
        """Return whether the service's ``send_message`` has a parameter ``registry_address``."""
        method = service.send_message
        if method != self._inspected:  # `peer_messaging` or a test may replace it at any time
            self._inspected = method
            try:
                parameters = inspect.signature(method, follow_wrapped=False).parameters
                self._accepts_address = "registry_address" in parameters
            except (TypeError, ValueError):
                self._accepts_address = False
        return self._accepts_address

    async def lend(self, service: Any, peer: str, address: str, send: _Send) -> Outcome:
        """Await ``send()``, in which `peer` has `address` in the service's ``peers``, a mutable mapping.

        A failed send is repeated once if it may have missed the address: because we took the service's worker for the
        application, because the application assigned another dict to ``peers`` before the send had read it, or because
        the service may need the key in the original dict.
        """
        peers = without_loans(service.peers)
        replaces = own_address(peers, peer)
        loan = _Loan(peer, address, replaces, is_public=self._needs_public_loans)
        keeps_key = self._keys is _Keys.NEEDED
        outcome = await self._send_with(service, loan, send, keeps_key=keeps_key)
        if outcome is True:
            return True
        was_displaced = without_loans(service.peers) is not peers and not loan.was_read
        if loan.was_hidden or was_displaced:
            self._log_repeat(peer)
            second = _Loan(peer, address, replaces, is_public=loan.is_public or loan.was_hidden)
            outcome = await self._send_with(service, second, send, keeps_key=keeps_key)
            if outcome is True and loan.was_hidden:
                self._needs_public_loans = True
        elif self._keys is _Keys.UNKNOWN and loan.insertions > 1 and not loan.was_found:
            self._log_repeat(peer)
            outcome = await self._send_with(service, loan, send, keeps_key=True)
        return outcome

    def _log_repeat(self, peer: str) -> None:
        if not self._has_logged_repeat:
            self._has_logged_repeat = True
            logger.warning(
                "Repeating a failed send to %s, because send_message may have missed the address from the registry. "
                "The agent may get the message twice. To avoid that, give send_message a parameter registry_address.",
                peer,
                extra={"peer_id": peer},
            )

    async def _send_with(self, service: Any, loan: _Loan, send: _Send, *, keeps_key: bool) -> Outcome:
        peers = service.peers
        overlay = peers if type(peers) is _Overlay else _Overlay(peers)
        if not overlay.loans:
            overlay.attributes = self._attributes_to_replace(service, overlay)
        outer_loan = _own_loan.get()
        with _installed(overlay, loan):
            _own_loan.set(loan)
            try:
                # An insertion can resize the dict, which makes a running loop skip entries, so avoid it if we can.
                if keeps_key:
                    with _inserted(overlay.original, loan):
                        outcome = await send()
                elif self._reads_overlay:
                    outcome = await send()
                else:
                    outcome = await steps.await_within(send(), functools.partial(_inserted, overlay.original, loan))
            finally:
                _own_loan.set(outer_loan)  # not `reset`, which fails if the coroutine is closed from another context
                self._reads_overlay |= loan.was_used
        if self._keys is _Keys.UNKNOWN and (outcome is True or loan.was_used):
            self._keys = _Keys.NEEDED if keeps_key and not loan.was_used else _Keys.UNNEEDED
        if outcome is not True and not loan.was_used:  # what we have learned may be out of date
            self._reads_overlay = False
            self._attributes = []
        return outcome

    def _attributes_to_replace(self, service: Any, overlay: _Overlay) -> _Attributes:
        """Return the attributes that hold the peers. A search is slow, so reuse the last one while it is correct."""
        known = self._attributes
        if not known or any(getattr(owner, name, None) is not overlay.original for owner, name in known):
            self._attributes = _attributes_with(service, overlay)
        return self._attributes


@contextmanager
def _installed(overlay: _Overlay, loan: _Loan) -> Iterator[None]:
    """Add a loan to the overlay, which replaces the original from the first loan until the last one ends."""
    if not overlay.loans:
        for owner, name in overlay.attributes:
            _assign(owner, name, overlay)
    overlay.loans.setdefault(loan.peer, []).append(loan)
    try:
        yield
    finally:
        overlay.loans[loan.peer].remove(loan)
        if not overlay.loans[loan.peer]:
            del overlay.loans[loan.peer]
        if not overlay.loans:
            for owner, name in overlay.attributes:
                if getattr(owner, name, None) is overlay:  # otherwise the application has assigned another dict
                    _assign(owner, name, overlay.original)


def _attributes_with(service: Any, overlay: _Overlay) -> _Attributes:
    """Find the attributes that hold the peers: those of the service, of the objects within it, and of its module."""
    method = service.send_message
    module = sys.modules.get(getattr(method, "__module__", ""))
    sender = getattr(method, "__self__", service)
    owners = [service, *type(service).__mro__[:-1], sender, module, *_variables(service).values()]
    found = [
        (owner, name)
        for owner in owners
        for name, value in _variables(owner).items()
        if value is overlay.original or value is overlay
    ]
    is_slot = inspect.ismemberdescriptor(getattr(type(service), "peers", None))
    if is_slot:
        found.append((service, "peers"))
    return found


def _variables(owner: Any) -> dict[str, Any]:
    """Return a copy of an object's ``__dict__``, without running a proxy's ``__getattr__``."""
    if not type(owner).__dictoffset__:  # most values have none, and an exception is slow
        return {}
    try:
        return dict(object.__getattribute__(owner, "__dict__"))
    except AttributeError:
        return {}


def _assign(owner: Any, name: str, value: Any) -> None:
    """Set an attribute, also on a frozen object."""
    if isinstance(owner, type):
        setattr(owner, name, value)
    else:
        object.__setattr__(owner, name, value)


@contextmanager
def _inserted(peers: _Peers, loan: _Loan) -> Iterator[None]:
    """Have the lent address in the dict itself during a block, unless the overlay has served."""
    if loan.was_used or not loan.is_valid_in(peers):
        yield
        return
    address = peers.get(loan.peer)
    if type(address) is not _Inserted or address != loan.address:  # otherwise share it with a concurrent send
        address = peers[loan.peer] = _Inserted(loan.address)
        address.replaces = loan.replaces
    loan.insertions += 1
    address.users += 1
    try:
        yield
    finally:
        address.users -= 1
        if not address.users and peers.get(loan.peer) is address:
            if loan.replaces is None:
                del peers[loan.peer]
            else:
                peers[loan.peer] = loan.replaces
