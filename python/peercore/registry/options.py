"""The choices of contract section 8 as the native table takes them, each checked."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any, NamedTuple, Protocol

from peercore.compat import V1_2, check_compat


class Validator(Protocol):
    """What checks signatures: `peercore.services.entry_validator.EntrySignatureValidator`, or anything like it."""

    def validate_entry(self, entry: Any, /) -> Any:
        """Return something with `valid` (bool) and `reason` (str or None)."""


class RegistryOptions(NamedTuple):
    """Every option of a DistributedRegistry that v1.2 does not have. None stands for the default side, or for v1.2's
    under `compat="v1.2"`."""

    merge_policy: str | None = None
    restart_safe: bool | None = None
    emit_public_key: bool | None = None
    extended_digest: bool | None = None
    digest_target: str | None = None
    keep_own_expired: bool | None = None
    show_tombstones: bool | None = None
    copy_on_read: bool = False
    reject_naive: bool = False
    max_clock_drift: float | None = 60.0
    max_entries: int = 1_000_000
    max_bytes: int = 1 << 30
    max_message_entries: int = 10_000
    bootstrap: Iterable[Any] = ()
    compat: str | None = None

    def resolved(self) -> RegistryOptions:
        """Return the options with every choice made. Raises ValueError and TypeError naming the option."""
        v1_2 = check_compat(self.compat)
        merge_policy = self.merge_policy or (V1_2 if v1_2 else "join")
        digest_target = self.digest_target or ("self" if v1_2 else "peer")
        if merge_policy not in ("join", V1_2):
            raise ValueError(f"merge_policy must be 'join' or {V1_2!r}, got {self.merge_policy!r}")
        if digest_target not in ("peer", "self"):
            raise ValueError(f"digest_target must be 'peer' or 'self', got {self.digest_target!r}")
        if self.max_clock_drift is not None and not self.max_clock_drift >= 0:
            raise ValueError(f"max_clock_drift must be None or at least 0, got {self.max_clock_drift!r}")
        for name in ("max_entries", "max_bytes", "max_message_entries"):
            if getattr(self, name) < 1:
                raise ValueError(f"{name} must be at least 1, got {getattr(self, name)!r}")
        return RegistryOptions(
            merge_policy=merge_policy,
            restart_safe=_choice(self.restart_safe, not v1_2),
            emit_public_key=_choice(self.emit_public_key, not v1_2),
            extended_digest=_choice(self.extended_digest, not v1_2),
            digest_target=digest_target,
            keep_own_expired=_choice(self.keep_own_expired, v1_2),
            show_tombstones=_choice(self.show_tombstones, v1_2),
            copy_on_read=self.copy_on_read,
            reject_naive=self.reject_naive,
            max_clock_drift=self.max_clock_drift,
            max_entries=self.max_entries,
            max_bytes=self.max_bytes,
            max_message_entries=self.max_message_entries,
            bootstrap=_peers(self.bootstrap),
            compat=self.compat,
        )

    def table(self, node_id: str, max_gossip_peers: int, tombstone_ttl: float) -> dict[str, Any]:
        """Return the argument of `_core.EntryTable`. For resolved options."""
        return {
            "node_id": node_id,
            "v1_2_merge": self.merge_policy == V1_2,
            "expire_after": 120.0,
            "max_clock_drift": self.max_clock_drift,
            "tombstone_ttl": float(tombstone_ttl),
            "show_tombstones": self.show_tombstones,
            "keep_own_expired": self.keep_own_expired,
            "restart_safe": self.restart_safe,
            "reject_naive": self.reject_naive,
            "copy_on_read": self.copy_on_read,
            "emit_public_key": self.emit_public_key,
            "extended_digest": self.extended_digest,
            "max_entries": self.max_entries,
            "max_bytes": self.max_bytes,
            "max_message_entries": self.max_message_entries,
            "max_gossip_peers": max_gossip_peers,
            "bootstrap": [getattr(peer, "node_id", peer) for peer in self.bootstrap],
        }


def _peers(bootstrap: Iterable[Any]) -> tuple[Any, ...]:
    """Return them as a tuple. Raises TypeError for a single one: a text would be a node for each of its letters."""
    if isinstance(bootstrap, (str, bytes)) or hasattr(bootstrap, "node_id"):
        raise TypeError(f"bootstrap must be a list of node ids or BootstrapPeers, got {bootstrap!r}")
    peers = tuple(bootstrap)
    for peer in peers:
        if isinstance(peer, str) and re.search(r"@[\w+]+://", peer):  # it would be taken for a node id
            raise ValueError(f"bootstrap: {peer!r} is no node id; use peercore.registry.bootstrap.parse_peers for it")
    return peers


def _choice(value: bool | None, default: bool) -> bool:
    return default if value is None else bool(value)
