"""``SCHEME://[user:password@]HOST[:PORT]/NAME``."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from urllib.parse import unquote

from peercore.base.url import parse_url, scheme_of
from peercore.transports.addresses import public_form
from peercore.transports.brokers.frames import name_subject

_ADDRESS = re.compile(r"\w+://(?:([^/]*)@)?([^/@?#]+)/([^@]+?)(?:\?(\w+)=([^@]*))?")
_DEFAULT_PORTS = {"redis": 6379, "nats": 4222, "amqp": 5672}
_MAX_SUBJECT_LENGTH = 255
"""AMQP's limit for a routing key."""


@dataclass(frozen=True)
class Broker:
    """Where a login is valid."""

    scheme: str
    host: str
    port: int
    virtual_host: str

    def __str__(self) -> str:
        return f"{self.scheme}://{f'[{self.host}]' if ':' in self.host else self.host}:{self.port}"


@dataclass(frozen=True)
class Login:
    """Empty where an address has none. A single word before the ``@`` is a password, or a token."""

    user: str = field(default="", repr=False)
    password: str = field(default="", repr=False)


def parse(address: str) -> tuple[Broker, Login, str]:
    """Return an address's broker, its login and the subject of its name. Raises ValueError."""
    scheme = scheme_of(address)

    def refusal(reason: str) -> ValueError:
        return ValueError(f'"{public_form(address)}" is not a node address: {reason}')

    if not (parts := _ADDRESS.fullmatch(address)) or not address.isprintable():
        raise refusal(
            f'expected {scheme}://[user:password@]HOST[:PORT]/NAME, with %2F for "/" in a password and %40 for "@" in '
            "a name"
        )
    userinfo, authority, name, option, virtual_host = parts.groups("")
    if option and ((scheme, option) != ("amqp", "vhost") or "&" in virtual_host):
        raise refusal('the only option is ?vhost= of amqp://; write %3F for "?" in a name')
    if len(subject := name_subject(name)) > _MAX_SUBJECT_LENGTH:
        raise refusal(f"expected a name of at most {_MAX_SUBJECT_LENGTH - len(name_subject(''))} characters, escaped")
    try:
        url = parse_url(f"{scheme}://{authority}")
    except ValueError as error:
        raise refusal(str(error)) from None
    user, password = userinfo.split(":", 1) if ":" in userinfo else ("", userinfo)
    broker = Broker(scheme, url.host, url.port or _DEFAULT_PORTS[scheme], unquote(virtual_host) or "/")
    return broker, Login(unquote(user), unquote(password)), subject
