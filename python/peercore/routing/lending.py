"""Lends an address to a peer service for one send, without adding it to the service's ``peers``.

The registry may name an agent that is not in ``peers``, but most services send only to the ids in that dict. Adding a
key would fail every loop over the dict that is suspended at an ``await``, such as v1.2's health check. Replacing the
dict with a copy would lose the changes that the application makes to the other one.

A service whose ``send_message`` has a parameter ``address`` simply gets the address; see `accepts_address`. For any
other, `lend` replaces the service's ``peers`` attribute with an `_Overlay` while the send runs. The overlay answers
lookups of the lent address, and passes everything else, including loops and changes, to the original dict.

A ``send_message`` might also reach the dict by a reference that we cannot replace, such as a global variable. Unless it
evidently reads the attribute, the address is therefore also in the original dict, but only while the send's own code
runs. It is taken out at each suspension, so no other task sees it there.
"""

from __future__ import annotations

import functools
import inspect
import types
from collections.abc import Callable, Coroutine, Iterator, MutableMapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, TypeVar

from peercore.routing import steps

_Result = TypeVar("_Result")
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
    was_tested: bool = False  # the send has used ``in``, or has read the address
    was_read: bool = False


_own_loan: ContextVar[_Loan | None] = ContextVar("peercore_own_loan", default=None)
"""The loan of the send that is running. Tasks that the send starts inherit it."""


class _Overlay(dict[str, Any]):
    """Stands in for a service's ``peers`` while there are loans. Only lookups by key see them.

    It is a dict with a copy of the entries, because serializers check for that type and read its storage directly.
    """

    def __init__(self, original: _Peers) -> None:
        super().__init__(original)
        self.original = original
        self.loans: dict[str, list[_Loan]] = {}
        self.attributes: list[tuple[Any, str]] = []  # the owner and name of each attribute that it has replaced

    def _find_loan(self, peer: Any, *, reads: bool) -> _Loan | None:
        loans = self.loans.get(peer, ())
        own = _own_loan.get()
        if own is not None and own in loans:
            own.was_tested = True
            own.was_read |= reads
            visible = [own]
        else:
            visible = [loan for loan in loans if not (loan.was_read if reads else loan.was_tested)]
        return next((loan for loan in visible if loan.replaces == self.original.get(peer)), None)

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

    def _call_original(self, name: str, *arguments: Any, **keywords: Any) -> Any:
        result = getattr(self.original, name)(*arguments, **keywords)
        if name in _CHANGES:
            super().clear()
            super().update(self.original)
        return result

    def __reduce_ex__(self, protocol: Any) -> Any:
        return dict, (dict(self.original),)  # a copy or a pickle is a plain dict without the loans


_CHANGES = ("__setitem__", "setdefault", "update", "popitem", "clear")
_READS = ("__iter__", "__reversed__", "__len__", "__eq__", "__ne__", "__or__", "__repr__")
for _name in (*_CHANGES, *_READS, "keys", "values", "items", "copy"):
    setattr(_Overlay, _name, functools.partialmethod(_Overlay._call_original, _name))
del _name


class _Inserted(str):
    """An address that `_inserted` has put into a dict. The type tells it from an equal one that the service has set."""

    __slots__ = ()


def without_loans(peers: Any) -> Any:
    """Return the application's own mapping, given the value of a service's ``peers``."""
    return peers.original if type(peers) is _Overlay else peers


def accepts_address(service: Any) -> bool:
    """Return whether the service's ``send_message`` takes a keyword argument ``address``, after its usual three."""
    try:
        signature = inspect.signature(service.send_message, follow_wrapped=False)
        return "address" in signature.parameters and bool(signature.bind("peer", "type", {}, address=""))
    except (AttributeError, TypeError, ValueError):
        return False


async def lend(service: Any, peer: str, address: str, send: Callable[[], Coroutine[Any, Any, _Result]]) -> _Result:
    """Await ``send()``, in which `peer` has `address` in the service's ``peers``. That must be a mutable mapping."""
    peers = service.peers
    overlay = peers if type(peers) is _Overlay else _Overlay(peers)
    loan = _Loan(peer, address, overlay.original.get(peer))
    outer_loan = _own_loan.get()
    with _installed(overlay, service, loan):
        _own_loan.set(loan)
        try:
            if _reads_overlay(service, overlay):
                return await send()
            return await steps.await_within(send(), functools.partial(_inserted, overlay.original, loan))
        finally:
            _own_loan.set(outer_loan)  # not `reset`, which fails if the coroutine is closed from another context


@contextmanager
def _installed(overlay: _Overlay, service: Any, loan: _Loan) -> Iterator[None]:
    """Add a loan to the overlay, which replaces the original from the first loan until the last one ends."""
    if not overlay.loans:
        overlay.attributes = _attributes_with(service, overlay.original) + _attributes_with(service, overlay)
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


def _attributes_with(service: Any, peers: _Peers) -> list[tuple[Any, str]]:
    """Find the attributes whose value is `peers`: the service's own, and those of a service or transport within it."""
    sender = getattr(getattr(service, "send_message", None), "__self__", None)
    owners = [service, *type(service).__mro__, sender, *_variables(service).values()]
    found = [(owner, name) for owner in owners for name, value in _variables(owner).items() if value is peers]
    is_slot = inspect.ismemberdescriptor(getattr(type(service), "peers", None))
    if is_slot and service.peers is peers:
        found.append((service, "peers"))
    return found


def _variables(owner: Any) -> dict[str, Any]:
    """Return a copy of an object's ``__dict__``, without running a proxy's ``__getattr__``."""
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


def _reads_overlay(service: Any, overlay: _Overlay) -> bool:
    """Return whether ``send_message``, or a method that it calls, names an attribute that holds the overlay."""
    replaced = {name for _, name in overlay.attributes}
    owners = [service, *(owner for owner, _ in overlay.attributes)]
    classes = {base for owner in owners for base in type(owner).__mro__}
    names = list(_attribute_names(getattr(service, "send_message", None)))
    for name in names:  # the loop appends the names in the methods that it finds
        if name in replaced:
            return True
        for base in classes:
            names += _attribute_names(vars(base).get(name)).difference(names)
    return False


def _attribute_names(method: Any) -> set[str]:
    """Return the attribute names in the code of a Python function. Anything else has none."""
    if not isinstance(method, (types.FunctionType, types.MethodType)):
        return set()
    function = inspect.unwrap(method)
    codes = [function.__code__] if hasattr(function, "__code__") else []
    for code in codes:  # the loop appends nested functions
        codes += filter(inspect.iscode, code.co_consts)
    # `co_names` has global variables too.
    return {name for code in codes for name in code.co_names if name not in function.__globals__}


@contextmanager
def _inserted(peers: _Peers, loan: _Loan) -> Iterator[None]:
    """Have the lent address in the dict itself during a block that does not suspend."""
    address = _Inserted(loan.address)
    if peers.get(loan.peer) == loan.replaces:
        peers[loan.peer] = address
    try:
        yield
    finally:
        if peers.get(loan.peer) is address:
            if loan.replaces is None:
                del peers[loan.peer]
            else:
                peers[loan.peer] = loan.replaces
