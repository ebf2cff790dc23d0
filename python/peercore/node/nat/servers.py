"""Parses the `stun=` and `turn=` options of a node.

The addresses follow RFC 7064 and 7065, except that a TURN address has `USER:PASSWORD@` before the host. Error messages
never quote an address, since it may contain a password.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from urllib.parse import unquote

from peercore.base.url import parse_url

_PORT = 3478
_TLS_PORT = 5349
_MAX_CREDENTIAL_BYTES = 508  # RFC 8489, section 14.3
# The groups are the scheme, the user, the password, the host with its port, and the transport.
_TURN = re.compile(r"(?i:(turns?)):([^:@]+):([^@]+)@([^@?]+)(?:\?(?i:transport=(udp|tcp)))?")
_TURN_FORM = "turn:USER:PASSWORD@HOST:PORT, perhaps with ?transport=tcp, or turns: for TLS"


@dataclass(frozen=True)
class StunServer:
    """Where a STUN server listens, by UDP."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"stun:{_joined(self.host, self.port)}"


@dataclass(frozen=True)
class TurnServer:
    """A TURN server. `transport` is "udp", "tcp" or "tls". `str` and `repr` omit the user and the password."""

    host: str
    port: int
    transport: str
    user: str = field(repr=False)
    password: str = field(repr=False)

    def __str__(self) -> str:
        scheme, option = {"udp": ("turn", ""), "tcp": ("turn", "?transport=tcp"), "tls": ("turns", "")}[self.transport]
        return f"{scheme}:{_joined(self.host, self.port)}{option}"


def read_stun(address: object) -> StunServer:
    """Read ``stun:HOST:PORT``. Raises TypeError or ValueError."""
    scheme, _, rest = _text(address, "STUN").partition(":")
    if scheme.lower() == "stun" and (where := _host_and_port(rest, _PORT)):
        return StunServer(*where)
    # The address is not quoted, since it may be a TURN address with a password.
    raise ValueError("not the address of a STUN server: expected stun:HOST:PORT, without // and without a user")


def read_turn(address: object) -> TurnServer:
    """Read ``turn:USER:PASSWORD@HOST:PORT``. Raises TypeError or ValueError, which show no part of it."""
    if (parts := _TURN.fullmatch(_text(address, "TURN"))) is None or parts[2].startswith("//"):
        raise ValueError(
            f"not the address of a TURN server: expected {_TURN_FORM}. Percent-encode @ and % in user and password, "
            "and : in the user"
        )
    is_tls = parts[1].lower() == "turns"
    transport = (parts[5] or "").lower()
    if is_tls and transport == "udp":
        raise ValueError("turns: runs over TCP, and DTLS is not supported: remove ?transport=udp")
    if (where := _host_and_port(parts[4], _TLS_PORT if is_tls else _PORT)) is None:
        raise ValueError(f"a TURN server's host or port is malformed: expected {_TURN_FORM}")
    user = _decoded(parts[2])
    password = _decoded(parts[3])
    if user is None or password is None:
        raise ValueError(
            f"a TURN server's user and password must be percent-encoded UTF-8 of at most {_MAX_CREDENTIAL_BYTES} "
            "bytes: write % as %25"
        )
    return TurnServer(*where, "tls" if is_tls else transport or "udp", user, password)


def read_all[Server](given: object, read: Callable[[object], Server]) -> list[Server]:
    """Return the distinct servers of an option that is None, one address or several."""
    if given is None:
        return []
    several = given if isinstance(given, Iterable) and not isinstance(given, str | bytes) else [given]
    return list(dict.fromkeys(map(read, several)))


def _text(address: object, kind: str) -> str:
    if not isinstance(address, str):
        raise TypeError(f"the address of a {kind} server must be a str, not {type(address).__name__}")
    return address.strip()


def _host_and_port(text: str, default_port: int) -> tuple[str, int] | None:
    if parts := re.fullmatch(r"([^\s:/?#@\[\]]+|\[[0-9A-Fa-f:.]+\])(?::([0-9]{1,5}))?", text):
        with suppress(ValueError):
            host = parse_url(f"udp://{parts[1]}").host
            port = int(parts[2] or default_port)
            if 0 < port < 1 << 16 and host.encode("idna"):  # raises now for a name that the resolver would reject
                return host, port
    return None


def _decoded(text: str) -> str | None:
    """Percent-decode a user or password. Return None if it is malformed or too long."""
    with suppress(UnicodeError):
        plain = unquote(text, errors="strict")
        if not re.search("%(?![0-9A-Fa-f]{2})", text) and len(plain.encode()) <= _MAX_CREDENTIAL_BYTES:
            return plain
    return None


def _joined(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
