"""Verification of signed entries on one core, beside OpenSSL's own speed."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
from collections.abc import Callable, Sequence
from itertools import count
from resource import RUSAGE_SELF, getrusage
from time import thread_time_ns
from typing import Any

from peercore.bench.registry_sides import Agents, RegistryBench, always, measured, side
from peercore.bench.report import Row, compared
from peercore.bench.rounds import ResultsDiffer, Side, middle
from peercore.services.entry_validator import EntrySignatureValidator

OPENSSL = "openssl speed ed25519"
_KEYS = 100
_KNOWN_PASSES = 5


def user_time_ns() -> int:
    """Return the user time of this process, which is what `openssl speed` counts of its own."""
    return round(getrusage(RUSAGE_SELF).ru_utime * 1e9)


def drive_batch(make_validator: Callable[[], EntrySignatureValidator], entries: Sequence[Any]) -> int:
    """Return nanoseconds for all entries at once, as gossip has them checked: one batch, in a thread."""
    work = make_validator().validate_entries(entries)
    start = user_time_ns()
    results = asyncio.run(work)
    taken = user_time_ns() - start
    _check(sum(result.valid and not result.cached for result in results), len(entries))
    return taken


def drive_new(make_validator: Callable[[], EntrySignatureValidator], entries: Sequence[Any]) -> int:
    """Return nanoseconds for one `validate_entry` each, by a validator that has seen none."""
    validator = make_validator()
    right = 0
    start = user_time_ns()
    for entry in entries:
        result = validator.validate_entry(entry)
        right += result.valid and not result.cached
    taken = user_time_ns() - start
    _check(right, len(entries))
    return taken


def drive_known(validator: EntrySignatureValidator, entries: Sequence[Any]) -> int:
    """Return nanoseconds for one `validate_entry` each, by a validator that has seen them."""
    right = 0
    start = thread_time_ns()
    for entry in entries:
        result = validator.validate_entry(entry)
        right += result.valid and result.cached
    taken = thread_time_ns() - start
    _check(right, len(entries))
    return taken


def _check(right: int, of: int) -> None:
    if right != of:
        raise ResultsDiffer(f"{of - right} of {of} entries were not validated as they should be")


def openssl_ns() -> float:
    """Return nanoseconds of CPU per verification as `openssl speed` measures it in one second."""
    command = ["openssl", "speed", "-mr", "-seconds", "1", "ed25519"]
    lines = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    return 1e9 / next(float(line.rpartition(":")[2]) for line in lines if line.startswith("+F6:"))


def _seed_of(number: int) -> bytes:
    """The private key of an agent: one for each node."""
    return bytes([number % _KEYS]) * 32


def _forgetful() -> EntrySignatureValidator:
    """Return a validator whose cached results have expired by the next call."""
    return EntrySignatureValidator(clock=count(0.0, 2.0 * EntrySignatureValidator.CACHE_TTL).__next__)


def signature_rows(bench: RegistryBench) -> list[Row]:
    """Entries that are new to the validator, in batches and one at a time, against OpenSSL; and entries that it knows.

    `openssl speed` checks one signature again and again, whose branches the processor learns: with different ones
    OpenSSL itself is 5 % slower. So the first row does the same; the two that follow are of real work.
    """
    signer = EntrySignatureValidator()
    agents = Agents(bench.scale.pick(5_000, 200))  # a validator remembers 10,000
    entries = [
        signer.sign_entry(bench.native.RegistryEntry.from_dict(agents.wire(number)), _seed_of(number))
        for number in range(agents.count)
    ]
    for entry in entries:
        signer.validate_entry(entry)
    sides = [
        side("same", drive_new, _forgetful, always(entries[:1] * agents.count)),
        side("batch", drive_batch, EntrySignatureValidator, always(entries)),
        side("alone", drive_new, EntrySignatureValidator, always(entries)),
        side("known", drive_known, signer, always(entries * _KNOWN_PASSES)),
    ]
    if shutil.which("openssl"):
        sides.append(Side(OPENSSL, openssl_ns))
    samples = measured(sides, bench.scale.pick(9, 1))
    known = middle(samples["known"]) * 1000
    name = "signed entries, verification of one"
    note = f"{1e3 / known:.2f} M/s; the result is found by the whole signed content, signature and key"
    return [
        _against_openssl(f"{name}, the same one again and again", samples, "same"),
        _against_openssl(f"{name}, in a batch", samples, "batch"),
        _against_openssl(f"{name}, one at a time", samples, "alone"),
        Row(f"{name}, known already", "ns", ours=known, note=note),
    ]


def _against_openssl(name: str, samples: dict[str, list[float]], ours: str) -> Row:
    if OPENSSL not in samples:
        return Row(name, "µs", OPENSSL, absent="not installed")
    row = compared(name, OPENSSL, samples, ours, "µs")
    assert row.ours is not None
    assert row.theirs is not None
    version = subprocess.run(["openssl", "version"], capture_output=True, text=True, check=True).stdout.strip()
    row.note = f"{1e6 / row.ours:,.0f}/s here, {1e6 / row.theirs:,.0f}/s there ({version}); user time on both sides"
    return row
