"""Parses a PostgreSQL URL as libpq does. See "Connection Strings" and "Parameter Key Words" in its manual.

Users bring URLs that work with psql, but asyncpg understands only some of their parameters. `parse_url` sorts them into
those for asyncpg, those that `server.py` implements, and settings for the server. It rejects security requirements that
cannot be met. Error messages never quote a password.
"""

from __future__ import annotations

import configparser
import os
import re
from dataclasses import dataclass, field
from typing import NamedTuple
from urllib.parse import unquote, unquote_plus
lazy import ssl

from peercore.base.url import with_escaped_options, without_credentials

EXAMPLE = "postgresql://user:password@host:5432/database"

_URL = re.compile(r"(?:(?P<login>[^@/]*)@)?(?P<hosts>[^@/?]*)(?:/(?P<dbname>[^@?]*))?(?:\?(?P<query>[^@]*))?")
_HOST = re.compile(r"(?:\[([^]]*)]|([^:\[\]]*))(?::(\d{0,5}))?")
# "-c name=value" or "--name=value" in `options`.
_OPTION = re.compile(r"(?<!\S)(?:-c\s*|--)([\w.-]+)=((?:\\.|\S)*)")

_FILES = ("passfile", "sslcert", "sslkey", "sslrootcert", "sslcrl")
_FOR_ASYNCPG = (
    *("user", "password", "dbname", "krbsrvname", "gsslib", *_FILES),
    *("sslmode", "sslpassword", "sslnegotiation", "ssl_min_protocol_version", "ssl_max_protocol_version"),
)
_NUMBERS = (
    *("connect_timeout", "tcp_user_timeout"),
    *("keepalives", "keepalives_idle", "keepalives_interval", "keepalives_count"),
)
_WITHOUT_EFFECT = (
    *("client_encoding", "sslcompression", "sslsni", "sslkeylogfile", "gssdelegation", "max_protocol_version"),
    *("oauth_scope", "service"),
)
# The supported values of each parameter. An empty tuple rejects the parameter altogether.
_CHOICES = {
    "target_session_attrs": ("any", "read-write", "read-only", "primary", "standby", "prefer-standby"),
    "load_balance_hosts": ("disable", "random"),
    "channel_binding": ("disable", "prefer", "require"),
    # asyncpg cannot do what the other values demand, and to go on without it would be less safe than the URL says.
    "gssencmode": ("disable", "prefer"),
    "sslcertmode": ("allow",),
    "min_protocol_version": ("3.0",),
    "replication": ("0", "false", "f", "off", "no", "n"),
    **dict.fromkeys(("require_auth", "requirepeer", "sslcrldir", "scram_client_key", "scram_server_key"), ()),
    **dict.fromkeys(("oauth_issuer", "oauth_client_id", "oauth_client_secret"), ()),
}
# The environment variables that give these parameters their defaults. asyncpg reads the others for the credentials and
# TLS itself. It also reads PGSSLROOTCERT, but does not know the value "system".
_VARIABLES = {
    "target_session_attrs": "PGTARGETSESSIONATTRS",
    "channel_binding": "PGCHANNELBINDING",
    "gssencmode": "PGGSSENCMODE",
    "require_auth": "PGREQUIREAUTH",
    "requirepeer": "PGREQUIREPEER",
    "sslcertmode": "PGSSLCERTMODE",
    "sslcrldir": "PGSSLCRLDIR",
    "sslrootcert": "PGSSLROOTCERT",
}
_AT_STARTUP = ("application_name", "default_transaction_read_only", "log_connections", "log_disconnections")


class Host(NamedTuple):
    """Where a server is. None leaves a field to the environment and the defaults."""

    name: str | None
    """The host name, or the directory of a Unix socket."""
    port: int | None
    address: str | None = None
    """The IP address to connect to. The certificate and the password file are still matched against `name`."""

    def __str__(self) -> str:
        return f"{self.name}:{self.port or 5432}" + (
            f" ({self.address})" if self.address not in (None, self.name) else ""
        )


@dataclass(frozen=True, repr=False)
class Parameters:
    """A URL's parameters, grouped by the component that applies them."""

    hosts: list[Host]
    shuffles_hosts: bool
    target: str
    """``target_session_attrs``."""
    for_asyncpg: dict[str, str]
    numbers: dict[str, int]
    """The timeouts and keepalives."""
    startup: dict[str, str]
    """Settings of the server that are sent with the login."""
    settings: dict[str, str]
    """The other settings. A pooler would refuse them at the login, or drop them."""


@dataclass(frozen=True)
class ServerUrl:
    """A checked URL, which is shown without its credentials."""

    secret: str = field(repr=False)
    parameters: Parameters = field(repr=False, compare=False)

    def __str__(self) -> str:
        return without_credentials(self.secret)


def parse_url(text: str) -> ServerUrl:
    """Check a whole URL. Raises ValueError, which quotes no password."""
    scheme, slashes, rest = text.strip().partition("://")
    if not slashes or not re.fullmatch(r"[\w+.:-]+", scheme):
        raise ValueError(f"a queue's URL needs two slashes, which pathlib.Path does not keep; write {EXAMPLE}")
    if scheme.lower() not in ("postgresql", "postgres"):
        raise ValueError(f"unknown scheme {scheme!r} for a queue; give a file's path, or {EXAMPLE}")
    rest = with_escaped_options(rest)
    return ServerUrl(f"{scheme.lower()}://{rest}", read_url(rest))


def read_url(rest: str) -> Parameters:
    """Return the parameters of what follows ``postgresql://``. Raises ValueError, which quotes no value."""
    given = _keywords(rest)
    has_host = "host" in given or os.environ.get("PGHOST")
    if service := given.get("service", "" if has_host else os.environ.get("PGSERVICE")):
        given = _service(service) | given
    from_environment = {name: value for name, variable in _VARIABLES.items() if (value := os.environ.get(variable))}
    given = from_environment | given
    given.setdefault("target_session_attrs", "any")
    _translate_tls(given)
    hosts = _hosts(given)
    if all(host.name and not host.name.startswith("/") for host in hosts):
        given.pop("requirepeer", None)  # the setting concerns Unix sockets only
    for name, choices in _CHOICES.items():
        if name in given and given[name] not in choices:
            allowed = f"; it may be {' or '.join(choices)}" if choices else ""
            variable = f" or {_VARIABLES[name]}" if name in from_environment else ""
            raise ValueError(f"a queue cannot honour the URL's {name}{variable}{allowed}")
    if bad := [name for name in _NUMBERS if not re.fullmatch(r"\s*[+-]?\d{1,9}\s*", given.get(name, "0"))]:
        raise ValueError(f"{bad[0]} in a queue's URL must be an integer")
    if "fallback_application_name" in given:
        given.setdefault("application_name", given.pop("fallback_application_name"))

    # Every parameter that libpq does not define is a server setting, as are the assignments in `options`.
    options = given.pop("options", "")
    settings = _assignments(options)
    known = (*_FOR_ASYNCPG, *_NUMBERS, *_WITHOUT_EFFECT, *_CHOICES)
    settings |= {name: value for name, value in given.items() if name not in known}
    settings = {name.lower(): value for name, value in settings.items() if name.lower() != "client_encoding"}
    if "search_path" not in settings and "search_path" in _assignments(os.environ.get("PGOPTIONS", "")):
        # Ignoring it would make deployments share their tables, and following it would hide the existing ones.
        raise ValueError(
            "PGOPTIONS sets a search_path, which peercore does not read: add search_path=SCHEMA to the URL's query. "
            "Tables that it has created without one are in the user's default schema, usually public"
        )
    startup = {name: settings.pop(name) for name in _AT_STARTUP if name in settings}
    if switches := _OPTION.sub("", options).strip():
        startup["options"] = switches
    return Parameters(
        hosts,
        given.get("load_balance_hosts") == "random",
        given["target_session_attrs"],
        {name: given[name] for name in _FOR_ASYNCPG if name in given},
        {name: int(given[name]) for name in _NUMBERS if name in given},
        startup,
        settings,
    )


def _assignments(options: str) -> dict[str, str]:
    """Return the server settings in libpq's ``options``, by their lower-case names."""
    return {name.replace("-", "_").lower(): re.sub(r"\\(.)", r"\1", value) for name, value in _OPTION.findall(options)}


def _keywords(rest: str) -> dict[str, str]:
    """Split a URL without its scheme into libpq's keywords and their decoded, non-empty values."""
    # With an unescaped "@", "/" or "?", part of a password would be taken for the host and sent to a DNS server.
    if not (url := _URL.fullmatch(rest)) or re.search(r"\?.*=", url["login"] or ""):
        raise ValueError("a queue's URL is ambiguous: percent-encode @ / ? in user and password (@ is %40)")
    hosts = [_HOST.fullmatch(each) for each in url["hosts"].split(",")]
    options = [each.partition("=") for each in (url["query"] or "").split("&") if each]
    if None in hosts or not all(equals for _, equals, _ in options):
        raise ValueError(f"a queue's URL has a bad port or parameter; write {EXAMPLE}")
    user, _, password = (url["login"] or "").partition(":")
    parts = {
        "user": user,
        "password": password,
        "dbname": url["dbname"] or "",
        "host": ",".join(host[1] or host[2] or "" for host in hosts if host),
        "port": ",".join(host[3] or "" for host in hosts if host),
    }
    if not parts["port"].strip(","):
        del parts["port"]
    given = {name: unquote(value) for name, value in parts.items()}
    for name, _, value in options:
        if not value or (name == "database" and url["dbname"]):  # asyncpg's name, which yields to the path
            continue
        # Libpq does not decode "+" as a space, but urlencode() writes the spaces in `options` that way.
        given["dbname" if name == "database" else unquote(name)] = (
            unquote if name in (*_FOR_ASYNCPG, "host") else unquote_plus
        )(value)
    return {name: value for name, value in given.items() if value}


def _service(name: str) -> dict[str, str]:
    """Return the keywords of a service from the user's or the system's pg_service.conf."""
    own = os.environ.get("PGSERVICEFILE") or os.path.expanduser("~/.pg_service.conf")
    for path in (own, os.path.join(os.environ.get("PGSYSCONFDIR", "/etc/postgresql-common"), "pg_service.conf")):
        services = configparser.ConfigParser(interpolation=None, strict=False, delimiters="=")
        try:
            services.read(path, encoding="utf-8")
        except configparser.Error, UnicodeError:  # the error's text quotes the line
            raise ValueError(f"{path} is not a file of PostgreSQL services") from None
        if name in services:
            return {key: value for key, value in services[name].items() if value}
    raise ValueError(f"the service {name!r} of a queue's URL is not in {own}")


def _translate_tls(given: dict[str, str]) -> None:
    """Rewrite, in place, the TLS parameters that asyncpg does not understand."""
    # As in libpq, PGSSLMODE wins over the deprecated PGREQUIRESSL.
    by_default = None if os.environ.get("PGSSLMODE") else os.environ.get("PGREQUIRESSL")
    if given.pop("requiressl", by_default) == "1":
        given.setdefault("sslmode", "require")
    if given.get("ssl") == "true":
        del given["ssl"]
        given.setdefault("sslmode", "require")
    if given.get("channel_binding") == "require":
        # asyncpg has no channel binding. Its purpose is to authenticate the server, which a certificate does too.
        given["sslmode"] = "verify-full"
        if not os.path.exists(os.path.expanduser("~/.postgresql/root.crt")):
            given.setdefault("sslrootcert", "system")
    if given.get("sslrootcert") == "system":
        if given.setdefault("sslmode", "verify-full") != "verify-full":
            raise ValueError("sslrootcert=system in a queue's URL needs sslmode=verify-full")
        paths = ssl.get_default_verify_paths()
        given["sslrootcert"] = paths.cafile or paths.openssl_cafile
    for name in given.keys() & {"ssl_min_protocol_version", "ssl_max_protocol_version"}:
        given[name] = given[name].lower().replace("tls", "TLS")
    given |= {name: os.path.expanduser(given[name]) for name in _FILES if name in given}


def _hosts(given: dict[str, str]) -> list[Host]:
    """Take the hosts and ports out of `given`."""
    names = (given.pop("host", "") or os.environ.get("PGHOST", "")).split(",")
    ports = (given.pop("port", "") or os.environ.get("PGPORT", "")).split(",")
    addresses = given.pop("hostaddr").split(",") if "hostaddr" in given else [""] * len(names)
    if names == [""]:
        names *= len(addresses)
    if len(addresses) != len(names):
        raise ValueError("a queue's URL needs one hostaddr for each host")
    if not any(ports) or len(ports) == 1:
        ports = ports[:1] * len(names)
    if len(ports) != len(names) or not all(re.fullmatch(r"\d{0,5}", port) and int(port or 0) < 2**16 for port in ports):
        raise ValueError(f"a queue's URL needs one port, or one for each host; write {EXAMPLE}")
    hosts: list[Host] = []
    for name, port, address in zip(names, ports, addresses, strict=True):
        if both := re.fullmatch(r"([\w.-]+|\[.+]):(\d{1,5})", name):  # as asyncpg and SQLAlchemy write ?host=
            name, port = both.groups()
        if address and name[:1] in ("", "/"):
            name = address
        hosts.append(Host(name.strip("[]") or None, int(port) if port else None, address or None))
    return hosts
