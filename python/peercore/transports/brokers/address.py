"""Parses broker addresses of the form ``SCHEME://[user:password@]HOST[:PORT]/NAME``.

The server, the credentials and the name are returned separately. Equivalent spellings of a server give equal `Broker`
objects, so that the transport can reuse its login and connection for the addresses that peers advertise.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from urllib.parse import unquote

from peercore.base.url import REDIS_SCHEMES, parse_url, scheme_of, with_escaped_options, without_credentials
from peercore.transports.addresses import public_form
from peercore.transports.brokers.frames import name_subject

_ADDRESS = r"[\w+]+://(?:([^/]*)@)?({})/([^@]+?)(?:\?(\w+=[^@]*))?"
_PLACES = {
    "": (r"[^/@?#]+", "HOST[:PORT]"),
    "sentinel": (r"[^/@?#]+/[^/@?#]+", "HOST[:PORT][,HOST[:PORT]...]/SERVICE"),
    "unix": (r"/[^@?#]+", "/SOCKET"),
}
"""For each scheme suffix after "+": the pattern of the server part, and its description for error messages."""
_DEFAULT_PORTS = {"redis": 6379, "rediss": 6379, "nats": 4222, "amqp": 5672, "amqps": 5671}
_MAX_SUBJECT_LENGTH = 255
"""AMQP's limit for a routing key."""


@dataclass(frozen=True)
class Broker:
    """Identifies a broker, as the key under which logins and connections are kept."""

    scheme: str
    host: str
    port: int
    virtual_host: str
    place: str = ""
    """Instead of a host and a port: Redis's sentinels and service, or its Unix socket."""

    def __str__(self) -> str:
        if self.place:
            return f"{self.scheme}://{self.place}"
        return f"{self.scheme}://{f'[{self.host}]' if ':' in self.host else self.host}:{self.port}"


@dataclass(frozen=True)
class Login:
    """A broker's credentials, with empty strings for missing parts. A single word before the ``@`` is the password."""

    user: str = field(default="", repr=False)
    password: str = field(default="", repr=False)
    options: str = field(default="", repr=False)
    """The query of a Redis address, which may hold passwords and TLS keys."""


def _problem_with_options(scheme: str, query: str, form: str) -> str | None:
    """Return why the scheme rejects the options in `query`, or None. `form` describes the server part."""
    if not query:
        return None
    if scheme in REDIS_SCHEMES:
        names_server = re.search("(^|&)(host|port|path)=", query)  # options are removed from advertised addresses
        return f"expected the server as {form}, not in an option" if names_server else None
    is_amqp = scheme in ("amqp", "amqps")
    if is_amqp and re.fullmatch("vhost=[^&]*", query):
        return None
    allowed = "no option but ?vhost=" if is_amqp else "no option"
    return f'{scheme}:// takes {allowed}; write %3F for "?" in a name'


def parse(address: str) -> tuple[Broker, Login, str]:
    """Return an address's broker, its login and the subject of its name. Raises ValueError."""
    scheme = scheme_of(address)
    pattern, form = _PLACES[kind := scheme.partition("+")[2]]
    if is_redis := scheme in REDIS_SCHEMES:
        address = with_escaped_options(address)

    def refusal(reason: str) -> ValueError:
        return ValueError(f'"{public_form(address)}" is not a node address: {reason}')

    if not (parts := re.fullmatch(_ADDRESS.format(pattern), address)) or not address.isprintable():
        raise refusal(
            f'expected {scheme}://[user:password@]{form}/NAME, with %2F for "/" in a password and %40 for "@" in a name'
        )
    userinfo, place, name, query = parts.groups("")
    if problem := _problem_with_options(scheme, query, form):
        raise refusal(problem)
    if without_credentials(name) != name:
        raise refusal('its name seems to hold a password, which belongs before the host as ":password@"')
    if kind == "sentinel" and re.search("@.*,", userinfo):
        raise refusal("expected one login, before the first sentinel; the sentinels' own is ?sentinel_password=")
    if len(subject := name_subject(name)) > _MAX_SUBJECT_LENGTH:
        raise refusal(f"expected a name of at most {_MAX_SUBJECT_LENGTH - len(name_subject(''))} characters, escaped")
    user, password = userinfo.split(":", 1) if ":" in userinfo else ("", userinfo)
    login = Login(unquote(user), unquote(password), query if is_redis else "")
    same_scheme = scheme.replace("valkey", "redis")
    if kind == "sentinel":  # the same sentinels in another order get the same login
        hosts, _, service = place.partition("/")
        place = f"{','.join(sorted(host.removesuffix(':26379') for host in hosts.split(',')))}/{service}"
    if kind:
        return Broker(same_scheme, "", 0, "/", place), login, subject
    try:
        url = parse_url(f"{scheme}://{place}")
    except ValueError as error:
        raise refusal(str(error)) from None
    virtual_host = "" if is_redis else unquote(query.removeprefix("vhost="))
    return Broker(same_scheme, url.host, url.port or _DEFAULT_PORTS[same_scheme], virtual_host or "/"), login, subject
