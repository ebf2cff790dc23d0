"""Identifies the client of a request, for the key of its bucket.

A client must not get a fresh bucket by forging X-Forwarded-For or by rotating through its IPv6 addresses. The header
therefore counts only from trusted proxies, and IPv6 addresses are grouped by network.

Everything here is computed from the ASGI scope. Header values and paths are untrusted, and a key
made from them is never longer than `MAX_KEY_LENGTH`.
"""

from __future__ import annotations

import functools
import hashlib
import ipaddress
from collections.abc import Iterable, MutableMapping
from contextlib import suppress
from typing import Any

Scope = MutableMapping[str, Any]
Address = ipaddress.IPv4Address | ipaddress.IPv6Address
Network = ipaddress.IPv4Network | ipaddress.IPv6Network

UNKNOWN_CLIENT = "unknown"
"""Client without an address (a Unix socket, a test client): all of them share their buckets, as in v1.2."""

MAX_KEY_LENGTH = 512
"""Maximum key length in characters. A longer one keeps its first `_PREFIX_LENGTH` and ends in a digest of the whole."""

_PREFIX_LENGTH = 256
_MAX_HOPS = 32
"""Elements of X-Forwarded-For that are looked at: no chain of real proxies is longer, and a hostile one can be."""
_MAX_ADDRESS_LENGTH = 64
_NAT64 = ipaddress.IPv6Network("64:ff9b::/96")

IPV6_PREFIX = 64
"""Leading bits of an IPv6 address that identify a client, who chooses the others freely (RFC 8981)."""
V1_2_IPV6_PREFIX = 128
"""v1.2 counts each address as a client."""


def bounded_key(key: str) -> str:
    """Return `key`, or for one beyond `MAX_KEY_LENGTH` characters its beginning, "~" and a digest of the whole.

    A 64 KB path must not become a 64 KB key. Different long keys stay different.
    """
    if len(key) <= MAX_KEY_LENGTH:
        return key
    digest = hashlib.blake2b(key.encode("utf-8", "surrogatepass"), digest_size=20).hexdigest()
    return f"{key[:_PREFIX_LENGTH]}~{digest}"


def client_host(scope: Scope) -> str:
    """Return the peer's address as the server reports it, `UNKNOWN_CLIENT` when it does not."""
    client = scope.get("client")
    return str(client[0]) if client else UNKNOWN_CLIENT


def client_id(host: str, ipv6_prefix: int = IPV6_PREFIX) -> str:
    """Return what stands for `host` in a key: an IPv4 address however it is written, or an IPv6 network."""
    return _client_id(host, ipv6_prefix) if ":" in host and len(host) <= _MAX_ADDRESS_LENGTH else host


@functools.lru_cache(maxsize=4096)
def _client_id(host: str, ipv6_prefix: int) -> str:
    address = _address(_without_port(host))
    if address is None:
        return host
    if address.version == 4 or address.is_loopback or ipv6_prefix == 128:
        return str(address)
    if address in _NAT64:  # all IPv4 clients of a translator are in this one network
        return str(ipaddress.IPv4Address(address.packed[-4:]))
    return str(ipaddress.IPv6Network((int(address), ipv6_prefix), strict=False))


def leading_address(text: str) -> str:
    """Return the longest IP address at the start of `text` that a separator or the end follows, or else ``""``."""
    # A colon may be the separator or a part of an IPv6 address, so every possible end is tried.
    for end in range(min(len(text), len("[]") + _MAX_ADDRESS_LENGTH), 0, -1):
        at_separator = end == len(text) or not text[end].isalnum()
        if at_separator:
            with suppress(ValueError):
                ipaddress.ip_address(text[:end].removeprefix("[").removesuffix("]"))
                return text[:end]
    return ""


def checked_prefix(ipv6_prefix: int) -> int:
    """Return a prefix length. Raises ValueError unless it is 1 to 128."""
    if type(ipv6_prefix) is not int or not 1 <= ipv6_prefix <= 128:
        raise ValueError(f"ipv6_prefix must be an int from 1 to 128, got {ipv6_prefix!r}")
    return ipv6_prefix


class TrustedProxies:
    """The peers whose X-Forwarded-For is trusted.

    proxies: IP addresses and CIDR networks as text, separated by commas or in an iterable; "*" trusts every peer
    and takes the first element, as v1.2 did, which lets any client choose its own identity.
    Immutable. Raises ValueError for text that is no address or network, TypeError for what is not text.
    """

    __slots__ = ("_networks", "trusts_all")

    def __init__(self, proxies: str | Iterable[str] = ()) -> None:
        texts = [part.strip() for text in _texts(proxies) for part in text.split(",")]
        self.trusts_all = "*" in texts
        self._networks = tuple(_network(text) for text in texts if text != "*")

    def __repr__(self) -> str:
        return f"TrustedProxies({'*' if self.trusts_all else [str(network) for network in self._networks]})"

    def client(self, scope: Scope) -> str:
        """Return the client's identity: its address, or what a trusted proxy says of it.

        The peer itself unless it is trusted; then the right-most hop of X-Forwarded-For that is not trusted, or the
        left-most if all are. An element that is no address ends the search at the last hop known, so that made-up
        values never make a fresh identity.
        """
        peer = client_host(scope)
        if self.trusts_all:
            return _first_forwarded(scope) or peer
        if not self._networks:
            return peer
        address = _address(_without_port(peer))
        if address is None or not self._trusts(address):
            return peer
        return str(self._walk(address, scope))

    def _walk(self, peer: Address, scope: Scope) -> Address:
        nearest = peer
        for text in _hops_from_the_right(scope):
            hop = _address(_without_port(text))
            if hop is None:
                break
            nearest = hop
            if not self._trusts(hop):
                break
        return nearest

    def _trusts(self, address: Address) -> bool:
        return any(address in network for network in self._networks)


def _texts(proxies: Any) -> list[str]:
    try:
        texts: list[Any] = [proxies] if isinstance(proxies, (str, bytes)) else list(proxies)
    except TypeError:
        raise TypeError(f"trusted_proxies must be a string or an iterable of strings, got {proxies!r}") from None
    for text in texts:
        if not isinstance(text, str):
            raise TypeError(f"trusted_proxies must hold addresses and networks as strings, got {text!r}")
    return texts


def _network(text: str) -> Network:
    try:
        network = ipaddress.ip_network(text, strict=False)
    except ValueError:
        raise ValueError(f"trusted_proxies: {text!r} is neither an IP address nor a network, nor '*'") from None
    mapped = getattr(network.network_address, "ipv4_mapped", None)
    return ipaddress.IPv4Network((mapped, network.prefixlen - 96)) if mapped else network


@functools.lru_cache(maxsize=1024)
def _parsed(text: str) -> Address | None:
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return None
    # One client has one identity, whichever way its address is written.
    return getattr(address, "ipv4_mapped", None) or address


def _address(text: str) -> Address | None:
    """Parse an IP address, or return None. Long strings are rejected first, to keep them out of the cache."""
    return _parsed(text) if len(text) <= _MAX_ADDRESS_LENGTH else None


def _without_port(hop: str) -> str:
    """Return the address part of an element: `1.2.3.4:567`, `[::1]:567` and `"[::1]"` occur."""
    hop = hop.strip().strip('"')
    if hop.startswith("["):
        return hop[1:].partition("]")[0]
    return hop.partition(":")[0] if hop.count(":") == 1 else hop


def _forwarded_fields(scope: Scope) -> list[str]:
    return [value.decode("latin-1") for name, value in scope["headers"] if name.lower() == b"x-forwarded-for"]


def _first_forwarded(scope: Scope) -> str:
    fields = _forwarded_fields(scope)
    return fields[0].partition(",")[0].strip() if fields else ""


def _hops_from_the_right(scope: Scope) -> Iterable[str]:
    """Yield at most `_MAX_HOPS` elements, the last first. Several fields count as one list, as HTTP has it."""
    seen = 0
    for field in reversed(_forwarded_fields(scope)):
        for hop in reversed(field.rsplit(",", _MAX_HOPS)):
            if seen == _MAX_HOPS:
                return
            seen += 1
            yield hop
