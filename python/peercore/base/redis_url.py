"""Reads the URL of a Redis server and finds its primary, for the rate limiter and the broker transport.

redis-py has no URL form for Sentinel, misreads some malformed URLs, and may quote passwords in its errors. `RedisUrl`
validates a URL first, lets redis-py parse the options, and creates single connections. Pooling and retries are left to
the callers.
"""

from __future__ import annotations

import ipaddress
import os
import re
import socket
import ssl
from contextlib import suppress
from functools import partial
from types import ModuleType
from typing import Any
from urllib.parse import unquote

from peercore.base.extras import needs_extra
from peercore.base.options import check_int
from peercore.base.paths import user_path
from peercore.base.url import parse_url, scheme_of, with_escaped_options

with needs_extra("redis", "a Redis URL"):
    import redis
    from redis import ResponseError as ResponseError

Address = tuple[str, int]

CHECK_INTERVAL_S = 5.0
"""How often a client that is in use checks that its server is still the one that the URL means."""

TIMEOUTS = ("socket_timeout", "socket_connect_timeout")

_PARTS = re.compile(r"[^:]+://([^/?#]*@|)([^/?#@]*)([^?#]*)(?:\?([^#@]*)|#[^@]*)?")
_FORMS = {
    "": (r"/?(?P<db>\d*)/?", "HOST[:PORT][/DB]"),
    "sentinel": (r"/(?P<service>[^/@]+)/?(?P<db>\d*)/?", "HOST[:PORT][,HOST[:PORT]...]/SERVICE[/DB]"),
    "unix": (r"/.+", "/PATH"),
}
"""For each scheme suffix after "+": the pattern of the path, and the expected form for error messages."""
_OBJECTS = re.compile(
    "retry|credential_provider|redis_connect_func|command_packer|event_dispatcher|driver_info|"
    "socket_keepalive_options|socket_type|ssl_ocsp_context|.*_(class|config|handler|registry)"
)
"""Options that need a Python object. redis-py accepts a string for them in a URL, and fails only when it connects."""
_FILES = ("ssl_ca_certs", "ssl_ca_path", "ssl_certfile", "ssl_keyfile")
_SENTINEL_PORT = 26379
_MAX_SENTINELS = 16
_NAME_MISMATCH_CODES = (62, 64)
"""OpenSSL's X509_V_ERR_HOSTNAME_MISMATCH and X509_V_ERR_IP_ADDRESS_MISMATCH."""


class _ClusterNodeConnection(redis.SSLConnection):
    """A TLS connection to a cluster node whose certificate names either the node itself or the URL's host.

    By default a cluster redirects to IP addresses, but its nodes often share a certificate for the cluster's host name.
    The ssl module verifies one name per handshake, so a name mismatch leads to a second, fully verified handshake.
    """

    def __init__(self, url_host: str, **options: Any) -> None:
        super().__init__(**options)
        self._url_host = url_host
        self._expected_name = self.host

    def _connect(self) -> Any:
        for name in (self.host, self._url_host):
            self._expected_name = name
            try:
                return super()._connect()  # type: ignore[no-untyped-call]
            except ssl.SSLCertVerificationError as error:
                if error.verify_code not in _NAME_MISMATCH_CODES:
                    raise
        raise ConnectionError(f"certificate verify failed: it names neither {self.host!r} nor {self._url_host!r}")

    def _wrap_socket_with_ssl(self, sock: socket.socket) -> Any:
        # redis-py has no option for the name to verify: it uses `host`. The socket is already connected to the node.
        node_host = self.host
        self.host = self._expected_name
        try:
            return super()._wrap_socket_with_ssl(sock)  # type: ignore[no-untyped-call]
        finally:
            self.host = node_host


class RedisUrl:
    """A URL as redis-py reads it, or one with sentinels. Thread-safe.

    `library` is ``redis.connection`` or ``redis.asyncio.connection``. Raises ValueError, without a password in it, for
    a URL that redis-py would refuse or misread.

    Attributes
    ----------
    options
        The arguments of a connection, without its host and port.
    address
        The server's host and port. With sentinels or a Unix socket, it is only a placeholder.
    health_check_interval, max_connections, pool_timeout
        Options that are left to the caller, as redis-py leaves them to its pool; 0, 0 and None if the URL has none.
    """

    def __init__(self, url: str, library: ModuleType = redis.connection) -> None:
        scheme = scheme_of(url)
        name, _, kind = ("redis+unix" if scheme == "unix" else scheme).partition("+")
        pattern, form = _FORMS[kind]
        refusal = ValueError(
            f"a Redis URL must be {scheme}://[USER:PASSWORD@]{form}[?OPTION=VALUE], "
            "with '/', '?', '#', '@' and brackets in a password percent-encoded"
        )
        if not (parts := _PARTS.fullmatch(with_escaped_options(url))) or not (path := re.fullmatch(pattern, parts[3])):
            raise refusal
        userinfo, hosts, _, query = parts.groups("")
        self._library = library
        self._class = "SSLConnection" if name in ("rediss", "valkeys") else "Connection"
        self.sentinels: list[Address] = []
        self._service = ""
        if kind == "sentinel":
            if re.search("@.*,", userinfo):  # a login for each sentinel would pass for one long password
                raise refusal
            self._service = unquote(path["service"])
            self.sentinels = read_sentinels(hosts)
            # Options that begin with "sentinel_" are for the sentinels. TLS and socket options apply to both.
            fields = query.split("&")
            query = "&".join(field for field in fields if not field.startswith("sentinel_"))
            own = [field.removeprefix("sentinel_") for field in fields if field.startswith("sentinel_")]
            shared = [field for field in fields if field.startswith(("ssl_", "socket_"))]
            self._sentinel_options = _read_options(f"redis://?{'&'.join(own + shared)}", refusal)
            for unused in ("health_check_interval", "max_connections", "timeout"):  # each question has a new connection
                self._sentinel_options.pop(unused, None)
            self.options = _read_options(f"redis://{userinfo}/{path['db']}?{query}", refusal)
        elif "," in hosts or (kind == "unix" and hosts not in ("", "localhost")):
            raise refusal
        else:
            self.options = _read_options(f"{kind or 'redis'}://{userinfo}{hosts}{path[0]}?{query}", refusal)
        self._path = self.options.pop("path") if kind == "unix" else None
        # redis-py's own health check would begin each connection with a PING, which a user may have no permission for.
        self.health_check_interval: int = self.options.pop("health_check_interval", 0)
        self.max_connections: int = check_int("max_connections", self.options.pop("max_connections", 0), minimum=0)
        self.pool_timeout: float | None = self.options.pop("timeout", None)
        try:
            self.address: Address = self.options.pop("host", "localhost"), int(self.options.pop("port", 6379))
            # Creating a connection object validates the options. A missing TLS file may still appear later.
            with suppress(FileNotFoundError):
                self.connection(self.address)
            with suppress(FileNotFoundError):
                if self.sentinels:
                    self._sentinel(self.sentinels[0], 1.0)
        except (TypeError, ValueError, redis.RedisError) as error:
            raise ValueError(f"the Redis URL has an option that redis-py refuses: {error}") from None

    @property
    def may_move(self) -> bool:
        """Whether the URL can come to mean another IP address."""
        with suppress(ValueError):
            ipaddress.ip_address(self.address[0])
            return bool(self.sentinels)
        return self._path is None

    def connection(self, address: Address) -> Any:
        """Return a redis-py connection that has not connected yet, to the primary or to another node of its cluster.

        Raises FileNotFoundError for a missing TLS file.
        """
        if self._path is not None and address == self.address:
            return self._library.UnixDomainSocketConnection(path=self._path, **self.options)
        return self._make(self._library, address, self.options)

    def find_primary(self, timeout: float) -> Address:
        """Return the server's address. Blocks, for up to `timeout` seconds at each sentinel. Raises RedisError."""
        if not self.sentinels:
            return self.address
        reasons = []
        kind = redis.ConnectionError
        for sentinel in self.sentinels:
            try:
                return self._ask(sentinel, timeout)
            except (redis.RedisError, OSError, LookupError, TypeError, ValueError) as error:
                self.sentinels = sorted(self.sentinels, key=sentinel.__eq__)  # it is asked last from now on
                reason = reason_of(error)
                if is_about_password(error):
                    reason = "?sentinel_password= is wrong, missing or not wanted"
                    kind = redis.AuthenticationError
                reasons.append(f"{sentinel[0]}:{sentinel[1]}: {reason}")
        raise kind(f"no sentinel names a primary for {self._service!r}: {'; '.join(sorted(reasons))}")

    def sentinel_time(self, timeout: float) -> float:
        """Return the seconds that `find_primary` takes if every sentinel is silent."""
        options = self._sentinel_options if self.sentinels else {}
        return len(self.sentinels) * float(max(options.get(name, timeout) for name in TIMEOUTS))

    def locate(self, timeout: float) -> set[Any]:
        """Return the socket addresses that the URL means now; none if they cannot be found out. Blocks."""
        with suppress(redis.RedisError, OSError, ValueError):
            return {info[4] for info in socket.getaddrinfo(*self.find_primary(timeout), type=socket.SOCK_STREAM)}
        return set()

    def _sentinel(self, address: Address, timeout: float) -> Any:
        options = dict.fromkeys(TIMEOUTS, timeout) | self._sentinel_options
        return self._make(redis.connection, address, options)

    def _make(self, library: ModuleType, address: Address, options: dict[str, Any]) -> Any:
        host, port = address
        connection_class = getattr(library, self._class)
        # A URL with sentinels names no data server, so its `address` is a placeholder that must not be trusted.
        is_other_node = not self.sentinels and host != self.address[0]
        if is_other_node and connection_class is redis.SSLConnection:
            connection_class = partial(_ClusterNodeConnection, self.address[0])
        connection = connection_class(host=host, port=port, **options)
        for name in _FILES:
            if name in options and not os.path.exists(options[name]):  # the ssl module would not say which
                raise FileNotFoundError(f"?{name}= names {os.path.abspath(options[name])}, which does not exist")
        return connection

    def _ask(self, sentinel: Address, timeout: float) -> Address:
        """Ask one sentinel for the address of the primary."""
        connection = self._sentinel(sentinel, timeout)
        try:
            connection.send_command("SENTINEL", "MASTER", self._service)
            state = as_dict(connection.read_response())
        finally:
            connection.disconnect()
        if b"_down" in state[b"flags"]:
            raise redis.ConnectionError("the primary is down")
        return state[b"ip"].decode(), int(state[b"port"])


def read_sentinels(hosts: str) -> list[Address]:
    """Return the addresses in ``HOST[:PORT],HOST[:PORT]``. Raises ValueError."""
    with suppress(ValueError):  # its text may quote a part of the password
        urls = [parse_url(f"redis://{host}") for host in hosts.split(",")]
        if len(urls) <= _MAX_SENTINELS and all(url.host for url in urls):
            return [(url.host, url.port or _SENTINEL_PORT) for url in urls]
    raise ValueError(f"a Redis URL must name 1 to {_MAX_SENTINELS} sentinels as HOST[:PORT], with commas between them")


def as_dict(response: list[Any]) -> dict[bytes, Any]:
    """Return a map that came as RESP2, where names and values alternate."""
    return dict(zip(response[::2], response[1::2], strict=True))


def reason_of(error: BaseException) -> str:
    """Return an error as text, without the arguments that a server quotes of an unknown command such as AUTH."""
    return str(error).partition(", with args")[0][:600] or type(error).__name__


def is_about_password(error: BaseException) -> bool:
    """Return whether the server refused to authenticate, or wants it done."""
    return isinstance(error, redis.AuthenticationError) or bool(re.search(r"\b(NO)?AUTH\b|'auth'", reason_of(error)))


def take_retried_errors(options: dict[str, Any]) -> tuple[type[BaseException], ...]:
    """Remove the options for retries, and return the errors after which redis-py would try once more."""
    on_timeout = options.pop("retry_on_timeout", False)
    named = options.pop("retry_on_error", [])
    return (OSError, redis.ConnectionError, redis.TimeoutError, *named) if on_timeout or named else ()


def error_class(response: str) -> type[Exception]:
    """Return the class that redis-py raises for a server's error response."""
    return type(redis.connection.DefaultParser.parse_error(response))  # type: ignore[no-untyped-call]


def _read_options(url: str, refusal: ValueError) -> dict[str, Any]:
    """Return the connection options in a URL. Raises `refusal` where redis-py's error might quote the password."""
    try:
        options = dict(redis.connection.parse_url(url))  # type: ignore[no-untyped-call]
    except ValueError as error:
        if str(error).startswith("Invalid value for"):  # it names the option; others may quote a part of the password
            refusal = ValueError(f"the Redis URL has an option that redis-py refuses: {error}")
    else:
        kept = {name: value for name, value in options.items() if not isinstance(value, type)}  # the connection's class
        for name in filter(_OBJECTS.fullmatch, kept):
            raise ValueError(
                f"the Redis URL has the option {name}, which takes a Python object and not a string: remove it"
            )
        if (named := kept.get("retry_on_error")) and isinstance(named[0], str):
            # Older releases of redis-py split the names into letters. They also lack some of the classes.
            known = {name: each for name, each in vars(redis.exceptions).items() if name.endswith("Error")}
            names = re.split(r"\W+", "".join(named))
            kept["retry_on_error"] = [known.get(name, redis.ConnectionError) for name in names]
        kept |= {name: user_path(name, kept[name]) for name in _FILES if name in kept}
        return kept | {"protocol": 2, "decode_responses": False}
    raise refusal
