"""Reads the peers that a node knows at its start from two environment variables.

``PEERCORE_BOOTSTRAP_PEERS`` lists peers in one line, such as ``node-b@http://host-b:8000,node-c@http://host-c:8000``.
Commas, semicolons, spaces and line ends all separate peers.

``PEERCORE_BOOTSTRAP_FILE`` is the path of a JSON file. The file holds a list of peers, or an object with such a list
under the key ``peers``. Each peer has the form ``{"node_id": "node-b", "endpoint": "http://host-b:8000"}``, and other
keys are ignored. The file may also be v1.2's ``bootstrap_nodes.json``. That file names seeds for `peercore.discovery`,
and gives no peers here.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping
from typing import Any, NamedTuple

from peercore.base.paths import user_path
from peercore.base.text_files import read_text
from peercore.base.url import parse_url, scheme_of, without_credentials
from peercore.base.variables import unquoted
from peercore.registry import json_text

FILE_VARIABLE = "PEERCORE_BOOTSTRAP_FILE"
PEERS_VARIABLE = "PEERCORE_BOOTSTRAP_PEERS"
STACK_LISTS = ("bootstrap_servers", "local_bootstrap")
"""The keys under which v1.2's ``bootstrap_nodes.json`` lists its seeds."""

MAX_FILE_BYTES = 2**20
MAX_PEERS = 10_000
"""The limit for the file, and for the environment variable. Hand-written lists are far shorter."""
MAX_NODE_ID_CHARS = 256
MAX_ENDPOINT_CHARS = 2048

_SEPARATOR = re.compile(r"[,\s]|(?<![^,\s;]);|;(?=[,\s;]|$|[^;,\s]*(?:@|://))")  # a URL's path may have semicolons


class BootstrapPeer(NamedTuple):
    """A node that is known from the start: its id, and the URL under which it can be reached."""

    node_id: str
    endpoint: str


class BootstrapError(ValueError):
    """The configured peers cannot be used. The error's text names the file or variable, and the field."""


def load_bootstrap(environ: Mapping[str, str] = os.environ) -> list[BootstrapPeer]:
    """Return the peers that the two environment variables name. The list is empty if neither is set.

    Each node appears once. The peers of ``PEERCORE_BOOTSTRAP_PEERS`` come first, and take precedence over the file's.
    So you can give one peer another address for a single run.

    Raises
    ------
    BootstrapError
        A variable or the file has the wrong form, or the file cannot be read.
    """
    peers = parse_peers(environ.get(PEERS_VARIABLE, ""))
    path = file_in(environ)
    named = {peer.node_id for peer in peers}
    return [*peers, *(peer for peer in (read_peers(path) if path else []) if peer.node_id not in named)]


def file_in(environ: Mapping[str, str]) -> str:
    """Return the path in `PEERCORE_BOOTSTRAP_FILE`, or an empty string."""
    return unquoted(environ.get(FILE_VARIABLE, ""))


def read_document(path: str | os.PathLike[str]) -> tuple[Any, str]:
    """Read a JSON file, and return its parsed value and its text.

    Raises
    ------
    BootstrapError
        The file cannot be read, is larger than 1 MiB, or is not JSON.
    """
    source = str(path)
    try:
        text = read_text(user_path("the bootstrap file", path), MAX_FILE_BYTES)
    except OSError as error:
        raise BootstrapError(f"{source}: {error.strerror or error}") from None
    except ValueError as error:
        raise BootstrapError(f"{without_credentials(source)}: {error}") from None
    try:
        return json.loads(text, object_pairs_hook=_without_repeated_keys), text
    except (ValueError, RecursionError) as error:
        raise BootstrapError(f"{source}: not JSON: {json_text.syntax_error(error)}") from None


def has_peers(document: Any) -> bool:
    """Return whether a parsed bootstrap file should list peers. It is False for v1.2's ``bootstrap_nodes.json``."""
    return not isinstance(document, dict) or "peers" in document or document.keys().isdisjoint(STACK_LISTS)


def read_peers(path: str | os.PathLike[str]) -> list[BootstrapPeer]:
    """Return the peers that a JSON file lists, in order. Each node appears once.

    Raises
    ------
    BootstrapError
        The file cannot be read, has the wrong form, or gives one node two endpoints.
    """
    source = str(path)
    document, text = read_document(path)
    if not has_peers(document):
        return []
    if isinstance(document, dict):
        entries = document.get("peers")
        where = "peers"
    else:
        entries = document
        where = ""
    if not isinstance(entries, list):
        raise BootstrapError(f"{source}: a list of peers, or an object with a list `peers`, is expected")
    found = []
    for index, (entry, line) in enumerate(zip(entries, json_text.entry_lines(text, where, entries), strict=True)):
        place = f"line {line}: {where}[{index}]"
        if not isinstance(entry, dict):
            raise BootstrapError(
                f"{source}: {place} must be an object, not {type(entry).__name__}: {entry!r:.80}; "
                'write {"node_id": "b", "endpoint": "http://host:8000"}'
            )
        found.append((f"{place}.", entry.get("node_id"), entry.get("endpoint")))
    return _merged(source, found)


def parse_peers(text: str) -> list[BootstrapPeer]:
    """Return the peers of a line such as ``node@http://host:port,…``, in order. Each node appears once.

    Raises
    ------
    BootstrapError
        The line has the wrong form, or gives one node two endpoints.
    """
    found: list[tuple[str, Any, Any]] = []
    entries = _SEPARATOR.split("@".join(map(str.strip, unquoted(text).split("@"))))
    for place, entry in enumerate(map(unquoted, filter(None, entries)), 1):
        node_id, at, endpoint = entry.partition("@")
        if not at or "://" in node_id or any(mark in entry for mark in "\"'") or node_id.startswith(("[", "{", "#")):
            raise BootstrapError(f"{PEERS_VARIABLE}: peer {place} must be node@url, got {entry!r}")
        found.append((f"peer {place}, ", node_id, endpoint))
    return _merged(PEERS_VARIABLE, found)


def _without_repeated_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for key, value in pairs:
        if key in ("peers", "node_id", "endpoint") and found.get(key, value) != value:
            raise ValueError(f"{key} occurs twice in one object: {found[key]!r:.80} and {value!r:.80}")
        found[key] = value
    return found


def _merged(source: str, found: list[tuple[str, Any, Any]]) -> list[BootstrapPeer]:
    """Validate each (location, node id, endpoint), and return the peers without duplicates. Raises BootstrapError."""
    if len(found) > MAX_PEERS:
        raise BootstrapError(f"{source}: {len(found)} peers, more than {MAX_PEERS}")
    peers: dict[str, BootstrapPeer] = {}
    for place, node_id, endpoint in found:
        try:
            peer = BootstrapPeer(_node_id(node_id), _endpoint(endpoint))
        except ValueError as error:
            raise BootstrapError(f"{source}: {place}{error}") from None
        known = peers.setdefault(peer.node_id, peer)
        if known != peer:
            raise BootstrapError(
                f"{source}: {place}endpoint: {node_id!r} is at {known.endpoint!r} already, not at {peer.endpoint!r}"
            )
    return list(peers.values())


def _node_id(value: Any) -> str:
    return _text(value, "node_id", MAX_NODE_ID_CHARS)


def _endpoint(value: Any) -> str:
    endpoint = _text(value, "endpoint", MAX_ENDPOINT_CHARS)
    if re.search(r"[@,;|][\w+]+://", endpoint):
        raise ValueError(f"endpoint holds more than one peer: {endpoint!r}; list them one by one, with commas between")
    if endpoint.startswith("unix:///"):
        return endpoint
    try:
        host = scheme_of(endpoint) and parse_url(endpoint).host
    except ValueError as error:
        raise ValueError(f"endpoint: {endpoint!r} is not a URL: {error}") from None
    if not host:
        raise ValueError(f"endpoint must be a URL such as http://host:8000, got {endpoint!r}")
    return endpoint


def _text(value: Any, name: str, max_chars: int) -> str:
    if value is None:
        raise ValueError(f"{name} is missing")
    if not isinstance(value, str):
        raise ValueError(f"{name} must be a string, not {type(value).__name__}: {value!r:.80}")
    if not value or not value.isprintable() or any(map(str.isspace, value)):
        raise ValueError(f"{name} must be printable and without whitespace, got {value[:max_chars]!r}")
    if len(value) > max_chars:
        raise ValueError(f"{name} is longer than {max_chars} characters")
    return value
