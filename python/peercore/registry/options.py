"""Checks the options of a DistributedRegistry and fills in the defaults that depend on `compat`."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any, Protocol

from peercore.base.options import check_choice
from peercore.compat import V1_2, check_compat

_DEFAULTS = {  # option -> (peercore's default, the default with compat="v1.2")
    "merge_policy": ("join", V1_2),
    "digest_target": ("peer", "self"),
    "restart_safe": (True, False),
    "emit_public_key": (True, False),
    "extended_digest": (True, False),
    "keep_own_expired": (False, True),
    "show_tombstones": (False, True),
}


class Validator(Protocol):
    """What checks signatures: `peercore.services.entry_validator.EntrySignatureValidator`, or anything like it."""

    def validate_entry(self, entry: Any, /) -> Any:
        """Return something with `valid` (bool) and `reason` (str or None)."""


def resolve_options(compat: str | None, **options: Any) -> dict[str, Any]:
    """Return the argument of `_core.EntryTable`. Raises ValueError and TypeError naming the option."""
    v1_2 = check_compat(compat)
    for name, defaults in _DEFAULTS.items():
        given = options[name]
        if isinstance(defaults[0], str):
            options[name] = check_choice(name, given or defaults[v1_2], defaults)
        else:
            options[name] = defaults[v1_2] if given is None else bool(given)
    if options["max_clock_drift"] is not None and not options["max_clock_drift"] >= 0:
        raise ValueError(f"max_clock_drift must be None or at least 0, got {options['max_clock_drift']!r}")
    for name in ("max_entries", "max_bytes", "max_message_entries"):
        if options[name] < 1:
            raise ValueError(f"{name} must be at least 1, got {options[name]!r}")
    return {**options, "v1_2": v1_2, "v1_2_merge": options["merge_policy"] == V1_2}


def check_bootstrap(bootstrap: Iterable[Any]) -> tuple[Any, ...]:
    """Return the peers as a tuple. Raises TypeError for a single one: a str would be a node for each of its letters."""
    if isinstance(bootstrap, (str, bytes)) or hasattr(bootstrap, "node_id"):
        raise TypeError(f"bootstrap must be a list of node ids or BootstrapPeers, got {bootstrap!r}")
    peers = tuple(bootstrap)
    for peer in peers:
        if isinstance(peer, str) and re.search(r"@[\w+]+://", peer):  # it would be taken for a node id
            raise ValueError(
                f"bootstrap: {peer!r} is not a node id; use peercore.registry.bootstrap.parse_peers for it"
            )
    return peers
