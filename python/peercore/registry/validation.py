"""Decides whether a `DistributedRegistry` accepts an entry from another node.

Any node could forge an entry. If the registry has a validator, a signature must be valid, and must come from the key
that owns the agent (see `ownership`). Signatures are slow to check, so `verify` checks batches off the event loop.
Most received entries are only heartbeats of stored ones, and the core merges those without a check.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator, Sequence
from typing import Any

from peercore import _core
from peercore.registry.options import Validator
from peercore.registry.ownership import Owners, is_signed
lazy from peercore.registry.validator import keys_trusted_again


class SignatureGate:
    """Admits everything without a validator. With one it fails closed, and also checks the agent's owner."""

    def __init__(self, validator: Validator | None, require_signatures: bool | None, owners: Owners) -> None:
        if require_signatures and validator is None:
            raise ValueError("require_signatures needs a validator")
        self._validator = validator
        self._owners = owners
        self._required = validator is not None and require_signatures is not False

    @property
    def enabled(self) -> bool:
        """Whether there is anything to check."""
        return self._validator is not None

    def refusal(self, entry: Any, valid: bool | None = None) -> str | None:
        """Return the reason to reject the entry ("unsigned_entry", "bad_signature" or "not_owner"), or None.

        `valid` is the entry's result from `verify`. With None, the signature is checked here.
        """
        if self._validator is None:
            return None
        signed = is_signed(entry)
        if not signed and self._required:
            return "unsigned_entry"
        if signed and not (self._is_valid(entry) if valid is None else valid):
            return "bad_signature"
        return None if self._owners.admit(entry) else "not_owner"

    def note_stored(self, entry: Any) -> None:
        """Note that an entry which was let in is stored now."""
        if self._validator is not None:
            self._owners.note(entry)

    @contextlib.contextmanager
    def heartbeats(self, skip_checks: bool) -> Iterator[_core.TrustedHeartbeats]:
        """Give the table the filter for one message, and then renew the ownership of the agents that it let through.

        Without `skip_checks`, the filter lets no heartbeat through.
        """
        if self._validator is None or not skip_checks:
            yield _core.TrustedHeartbeats([])
            return
        trusted = _core.TrustedHeartbeats(keys_trusted_again(self._validator))
        yield trusted
        self._owners.note_renewed(trusted.renewed)

    def _is_valid(self, entry: Any) -> bool:
        try:
            return self._validator is not None and bool(self._validator.validate_entry(entry).valid)
        except Exception:
            return False

    async def verify(self, entries: Sequence[Any]) -> list[bool | None]:
        """Check signatures off the event loop, and return for each entry whether its signature is valid.

        The result is None for unsigned entries, and for all entries if the batch check raises. `refusal` then decides.
        """
        check = getattr(self._validator, "validate_entries", None)
        signed = [entry for entry in entries if is_signed(entry)]
        valid: list[bool] = []
        with contextlib.suppress(Exception):
            if check is not None:
                valid = [bool(result.valid) for result in await check(signed)]
            else:
                valid = await asyncio.get_running_loop().run_in_executor(None, self._each, signed)
        found = dict(zip(map(id, signed), valid, strict=False))
        return [found.get(id(entry)) for entry in entries]

    def _each(self, entries: Sequence[Any]) -> list[bool]:
        return [self._is_valid(entry) for entry in entries]
