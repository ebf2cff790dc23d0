"""Seeds, as users write them."""

from __future__ import annotations

import re
from collections.abc import Iterable

from peercore.agents.access import logger
from peercore.agents.records import Peer
from peercore.identity import check_peer_id
from peercore.transports.addresses import public_form

_PREFIX = r"""([^\s@=/,;"']*)\s*([@=])\s*"""
_SCHEME = r"[\w+.-]+://"
_NAMED = re.compile(rf"{_PREFIX}({_SCHEME}.*)", re.DOTALL)
_SEPARATOR = re.compile(rf"""(?<![@=\s])[\s,;]+(?![@=])(?=["']?(?:{_PREFIX})?{_SCHEME})""")
"""Only before another seed, since a password or a path may hold these characters too."""
_LIKE_AN_ID = re.compile(r"[0-9a-fA-F]{32}|.{60}")
"""A container's name, of 12 hex digits, is not like one."""


def list_seeds(given: Iterable[str | Peer] | None) -> list[str | Peer]:
    """Return one seed or several as a list. Raises TypeError."""
    seeds: list[str | Peer] = [given] if isinstance(given, str | Peer) else list(given or ())
    for seed in seeds:
        if not isinstance(seed, str | Peer):
            raise TypeError(f'a seed is an address such as "tcp://host:7400" or a Peer, not {type(seed).__name__}')
    return seeds


def parse_seeds(text: str) -> list[Peer]:
    """Return the seeds in a text; `node_id` is empty where none is to be checked. Raises ValueError for a bad id.

    The text holds one or more of ``ADDRESS``, ``PEER_ID=ADDRESS``, ``PEER_ID@ADDRESS`` and ``name@ADDRESS``.
    """
    seeds = []
    for word in _SEPARATOR.sub("\0", text.strip().strip(",;")).split("\0"):
        word = word.strip("\"' \t\r\n,;")  # Docker's --env-file and cmd.exe leave quotes in a value
        name, mark, address = parts.groups() if (parts := _NAMED.fullmatch(word)) else ("", "", word)
        # The name in the registry's form is a mere label here, but a mistyped id must not pass for one.
        if has_id := mark == "=" or _LIKE_AN_ID.match(name):
            check_peer_id(name.encode(errors="replace").decode())
        seeds.append(Peer(name if has_id else "", address))
    return seeds


def read_seeds(given: Iterable[str | Peer]) -> list[Peer]:
    """Return each seed once. Raises as `parse_seeds`."""
    seeds: dict[str, Peer] = {}
    for each in given:
        for seed in [each] if isinstance(each, Peer) else parse_seeds(each):
            key = seed.node_id or seed.address
            if key in seeds and seeds[key].address != seed.address:
                skipped = public_form(seeds[key].address)
                logger.warning("The seed %s is skipped: a later one has the same peer id", skipped)
            seeds[key] = seed
    return list(seeds.values())
