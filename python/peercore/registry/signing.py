"""Signs the entries of a `DistributedRegistry` that has an identity.

Applications can assign to a stored entry, which invalidates its signature. This module remembers what it signed, and
the registry calls `renew` before each round of gossip. An entry's *stamps* are its logical clocks. `table.live` returns
the table's own entry, whereas `table.stored` may return a copy.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

from peercore import _core
from peercore.registry.callbacks import logger
from peercore.registry.entry import RegistryEntry
from peercore.registry.options import Validator
from peercore.registry.ownership import is_signed
lazy from peercore.identity import Identity
lazy from peercore.registry.key_manager import signing_identity, text_of
lazy from peercore.registry.validator import EntrySignatureValidator


class OwnSignatures:
    """Signs this node's entries with its key, and again when they change. Without a key it does nothing.

    identity: an `Identity`, or None. The signatures of both schemes are made, so that every node finds the one that
    its validator requires.
    """

    def __init__(self, table: _core.EntryTable, node_id: str, identity: Any, validator: Validator | None) -> None:
        self._table = table
        self._node_id = node_id
        self.enabled = identity is not None
        self._identity: Identity | None = None
        self._signed: dict[str, tuple[RegistryEntry, Any]] = {}  # id -> the entry, and its `_signed_state` then
        if identity is not None:
            self._identity = signing_identity(identity)
            self._public_key = text_of(self._identity.public_key)
            self._signer = EntrySignatureValidator(compat="native")
            self._required_scheme = "v1" if getattr(validator, "signature_scheme", None) == "v1" else "v2"

    def check(self, fields: tuple[str, str, str, list[str]]) -> None:
        """Raise ValueError or TypeError if an entry of these fields could not be signed. Requires `enabled`."""
        now = datetime.now(UTC)
        self._check_signable(RegistryEntry(*fields, registered_at=now, last_heartbeat=now, node_id=self._node_id))

    def _check_signable(self, entry: RegistryEntry) -> None:
        """Raise unless the validator's scheme can sign the entry. `sign_entry` would silently omit a v1 signature."""
        self._signer._verifiers[self._required_scheme].message(entry, self._public_key)

    def sign(self, entry: RegistryEntry) -> RegistryEntry:
        """Sign the table's entry with the id of `entry`, and return the signed entry."""
        if self._identity is None:
            return entry
        self._sign_live(self._table.live(entry.entity_id))
        given_out: RegistryEntry = self._table.stored(entry.entity_id)
        return given_out

    def is_foreign(self, entry: RegistryEntry) -> bool:
        """Return whether the application has signed the entry, with a key that this registry does not have."""
        return is_signed(entry) and (self._identity is None or entry.public_key != self._public_key)

    def carry_over(self, old: RegistryEntry, new: RegistryEntry) -> None:
        """Sign the table's entry `new`, which restores `old`. An application's v1 signature is copied instead."""
        if not self.is_foreign(old):
            self.sign(new)
            return
        new.version = old.version
        new.registered_at = old.registered_at
        new.signature = old.signature
        new.public_key = old.public_key

    def renew(self, entity_ids: list[str] | None = None) -> None:
        """Sign the entries anew that were changed since they were signed: by assignment, or with later stamps.

        Without `entity_ids`, all of this node's entries are checked.
        """
        if self._signed:
            self._table.sync()  # lists that were changed in place give their entries new stamps
        for entity_id in list(self._signed) if entity_ids is None else filter(self._signed.__contains__, entity_ids):
            entry, state = self._signed[entity_id]
            if not self._table.contains(entity_id) or self._table.live(entity_id) is not entry:
                del self._signed[entity_id]  # this node must not sign a replacement from another node
            elif self._signed_state(entry) != state:
                self._sign_live(entry)

    def _sign_live(self, entry: RegistryEntry) -> None:
        """Sign the table's own entry of an agent, unless it is not this node's or has another's signature.

        One that was changed to what cannot be signed is logged, and signed once it can be again.
        """
        if entry.node_id != self._node_id or entry.public_key not in (None, self._public_key):
            self._signed.pop(entry.entity_id, None)
            return
        if entry.public_key is not None:
            # Other nodes may have copies with the old signature, which could win a merge if the stamps were equal.
            entry.hlc = self._table.merge_hlc(*entry.hlc)
        try:
            self._check_signable(entry)
            self._signer.sign_entry(entry, self._identity)
        except ValueError as error:
            logger.error(
                "Entry %r cannot be signed any more: %s", entry.entity_id, error, extra={"entity_id": entry.entity_id}
            )
        self._signed[entry.entity_id] = (entry, self._signed_state(entry))

    def _signed_state(self, entry: RegistryEntry) -> tuple[int, int]:
        """Return what changes with any field of a stored entry except its heartbeat, and with its signatures."""
        return self._table.static_fingerprint(entry.entity_id), entry.version
