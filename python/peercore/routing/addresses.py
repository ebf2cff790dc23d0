"""Finds out whether a peer service needs an agent's address from the registry, and how it can take one.

An address that the application has configured always wins. For any other agent, the registry's address goes to a
``send_message`` that has a parameter ``registry_address``. A `Node` gets it from `added_peers` instead. Any other
service is called without it.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from peercore.routing.http_service import HttpPeerService


def is_node(service: Any) -> bool:
    """Recognize a `Node` by a class attribute, without importing the class."""
    # A mock has every attribute, so the class decides. But an instance is much quicker to say that it lacks one.
    return hasattr(service, "speaks_links") and hasattr(type(service), "speaks_links")


def has_address(service: Any, peer: str) -> bool:
    """Return whether the service's ``peers`` has an address for `peer`."""
    known = getattr(service, "peers", None)
    return isinstance(known, Mapping) and known.get(peer) is not None


def are_configured(service: Any, peers: Iterable[str]) -> bool:
    """Return whether the service has an address for each of `peers` in a plain dict, which is the usual case."""
    known = getattr(service, "peers", None)
    return type(known) is dict and None not in map(known.get, peers)


class AddressParameter:
    """Remembers whether a ``send_message`` has a parameter ``registry_address``, because inspecting it is slow."""

    def __init__(self) -> None:
        self._inspected: Any = None
        self._exists = False
        self._is_node = False

    def reaches_all(self, service: Any) -> bool:
        """Return whether the service can reach an agent at the registry's address, by the parameter or as a `Node`."""
        if getattr(service, "send_message", None) != self._inspected:
            self.exists_in(service)
        return self._exists or self._is_node

    def exists_in(self, service: Any) -> bool:
        """Return whether the service's ``send_message`` has the parameter."""
        method: Any = getattr(service, "send_message", None)
        if method != self._inspected:  # `peer_messaging` or a test may replace it at any time
            self._inspected = method
            self._is_node = is_node(service)
            try:
                function = inspect.unwrap(method, stop=_ends_search)
                # An override with ``**kwargs`` passes the address on, like a decorator.
                is_forwarding = isinstance(service, HttpPeerService) and _takes_any_keyword(function)
                self._exists = is_forwarding or _takes_address(function)
            except TypeError, ValueError:
                self._exists = False
        return self._exists


def _takes_address(function: Callable[..., Any]) -> bool:
    return "registry_address" in inspect.signature(function, follow_wrapped=False).parameters


def _takes_any_keyword(function: Callable[..., Any]) -> bool:
    parameters = inspect.signature(function, follow_wrapped=False).parameters.values()
    return any(each.kind is each.VAR_KEYWORD for each in parameters)


def _ends_search(wrapper: Callable[..., Any]) -> bool:
    """Return whether a decorator's own signature decides. One with ``**kwargs`` passes the address on."""
    return _takes_address(wrapper) or not _takes_any_keyword(wrapper)
