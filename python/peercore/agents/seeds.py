"""Parses seeds, which are the addresses through which a `P2PNode` joins other nodes.

Seeds often come from an environment variable or a command line. One string may therefore hold several, with stray
quotes and various separators. A seed may also name the peer id that is expected at its address.

`P2PNode` calls `list_seeds` in its constructor, which checks only types. When it starts, it calls `read_seeds`, which
passes each string to `parse_seeds`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from peercore.agents.access import logger
from peercore.agents.records import Peer
from peercore.identity import check_peer_id
from peercore.transports.addresses import public_form

_PREFIX = r"""([^\s@=/,;"']*)\s*([@=])\s*"""  # a name or peer id, and the "@" or "=" after it
_SCHEME = r"[\w+.-]+://"
_NAMED = re.compile(rf"{_PREFIX}({_SCHEME}.*)", re.DOTALL)
_SEPARATOR = re.compile(rf"""(?<![@=\s])[\s,;]+(?![@=])(?=["']?(?:{_PREFIX})?{_SCHEME})""")
"""Matches a separator only if another seed follows, since a password or a path may contain these characters too.

Two seeds: ``tcp://a:1,tcp://b:2`` and ``tcp://a:1; "name@tcp://b:2"``.
One seed: ``unix:///my dir/a,b``, and ``name @ tcp://a:1``, since spaces around "@" or "=" do not separate.
"""
_LIKE_AN_ID = re.compile(r"[0-9a-fA-F]{32}|.{60}")
"""Matches a name that was probably meant as a peer id. A container's name of 12 hex digits does not match.

An id has 64 hex digits. A truncated one is recognized by its first 32, and one with a wrong character by having at
least 60 characters. Both thresholds are heuristics.
"""


def list_seeds(given: Iterable[str | Peer] | None) -> list[str | Peer]:
    """Return one seed or several as a list. Raises TypeError."""
    seeds: list[str | Peer] = [given] if isinstance(given, str | Peer) else list(given or ())
    for seed in seeds:
        if not isinstance(seed, str | Peer):
            raise TypeError(f'a seed must be an address such as "tcp://host:7400" or a Peer, not {type(seed).__name__}')
    return seeds


def parse_seeds(text: str) -> list[Peer]:
    """Return the seeds in a text; `node_id` is empty where none is to be checked. Raises ValueError for a bad id.

    The text holds one or more of ``ADDRESS``, ``PEER_ID=ADDRESS``, ``PEER_ID@ADDRESS`` and ``name@ADDRESS``.
    Addresses are not validated here, so an empty text gives one seed with an empty address.
    """
    seeds = []
    for word in _SEPARATOR.sub("\0", text.strip().strip(",;")).split("\0"):
        word = word.strip("\"' \t\r\n,;")  # Docker's --env-file and cmd.exe leave quotes in a value
        parts = _NAMED.fullmatch(word)
        name, delimiter, address = parts.groups() if parts else ("", "", word)
        # In name@ADDRESS, the name is only a label and is ignored. A mistyped id must not pass for such a name,
        # because any peer at that address would then be accepted.
        has_id = delimiter == "=" or _LIKE_AN_ID.match(name)
        if has_id:
            # Invalid UTF-8 in an argument or variable arrives as lone surrogates, which the C++ check cannot take.
            check_peer_id(name.encode(errors="replace").decode())
        seeds.append(Peer(name if has_id else "", address))
    return seeds


def read_seeds(given: Iterable[str | Peer]) -> list[Peer]:
    """Parse and deduplicate seeds. If two have the same peer id, the later one wins. Raises ValueError."""
    seeds: dict[str, Peer] = {}
    for each in given:
        for seed in [each] if isinstance(each, Peer) else parse_seeds(each):
            key = seed.node_id or seed.address
            if key in seeds and seeds[key].address != seed.address:
                skipped = public_form(seeds[key].address)
                logger.warning("The seed %s is skipped: a later one has the same peer id", skipped)
            seeds[key] = seed
    return list(seeds.values())
