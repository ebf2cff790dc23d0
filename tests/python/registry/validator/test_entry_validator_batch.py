"""validate_entries: many signatures at once, off the loop, without the GIL."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from signed_entries import PUBLIC_KEY, SEED, entry

from peercore.services.entry_validator import EntrySignatureValidator, ValidationResult


def signed_ones(count: int) -> list[Any]:
    validator = EntrySignatureValidator()
    return [validator.sign_entry(entry(version=version), SEED) for version in range(count)]


async def test_answers_are_in_the_order_of_the_entries() -> None:
    entries = signed_ones(6)
    entries[1].version = 99
    entries[3].signature_v2 = None
    entries[4].public_key = None
    entries[5].entity_id = "\ud800"
    validator = EntrySignatureValidator()
    one_by_one = [EntrySignatureValidator().validate_entry(made) for made in entries]
    assert await validator.validate_entries(iter(entries)) == one_by_one
    again = await validator.validate_entries(entries)
    assert [result.cached for result in again] == [True, True, True, False, False, False]
    assert [result.valid for result in again] == [True, False, True, False, False, False]


async def test_nothing_to_check() -> None:
    assert await EntrySignatureValidator().validate_entries([]) == []


async def test_the_single_call_finds_what_a_batch_found() -> None:
    validator, entries = EntrySignatureValidator(), signed_ones(3)
    await validator.validate_entries(entries)
    assert all(validator.validate_entry(made) == ValidationResult(True, None, True) for made in entries)


async def test_the_loop_goes_on_meanwhile() -> None:
    validator, entries = EntrySignatureValidator(), signed_ones(300)
    checking = asyncio.create_task(validator.validate_entries(entries))
    turns = 0
    while not checking.done():
        turns += 1
        await asyncio.sleep(0)
    assert all(result.valid for result in checking.result())
    assert turns > 20


async def test_trusted_keys_are_those_of_the_call() -> None:
    validator, entries = EntrySignatureValidator({"another"}), signed_ones(2)
    results = await validator.validate_entries(entries)
    assert {result.reason for result in results} == {"Public key not in trusted set"}
    validator.add_trusted_key(PUBLIC_KEY)
    assert all(result.valid for result in await validator.validate_entries(entries))


async def test_entries_are_read_before_the_first_wait() -> None:
    validator, entries = EntrySignatureValidator(), signed_ones(50)
    checking = asyncio.create_task(validator.validate_entries(entries))
    await asyncio.sleep(0)
    for made in entries:
        made.endpoint = "http://evil"
    assert all(result.valid for result in await checking)
    assert not any(result.valid for result in await validator.validate_entries(entries))


async def test_a_cancelled_call_leaves_the_validator_usable() -> None:
    validator, entries = EntrySignatureValidator(), signed_ones(100)
    # The only thread is kept busy. Otherwise the check could finish before the task first waits for it.
    executor, cancelled = ThreadPoolExecutor(max_workers=1), threading.Event()
    executor.submit(cancelled.wait)
    asyncio.get_running_loop().set_default_executor(executor)
    checking = asyncio.create_task(validator.validate_entries(entries))
    await asyncio.sleep(0)
    checking.cancel()
    cancelled.set()
    with pytest.raises(asyncio.CancelledError):
        await checking
    assert all(result.valid for result in await validator.validate_entries(entries))


async def test_an_overridden_validate_entry_is_honoured(monkeypatch: pytest.MonkeyPatch) -> None:
    class Strict(EntrySignatureValidator):
        def validate_entry(self, entry: Any) -> ValidationResult:
            return ValidationResult(False, "never")

    entries = signed_ones(2)
    assert {result.reason for result in await Strict().validate_entries(entries)} == {"never"}
    patched = EntrySignatureValidator()
    patched.validate_entry = lambda entry: ValidationResult(False, "patched")  # type: ignore[method-assign]
    assert {result.reason for result in await patched.validate_entries(entries)} == {"patched"}
    with monkeypatch.context() as patch:
        patch.setattr(EntrySignatureValidator, "validate_entry", Strict.validate_entry)
        assert {result.reason for result in await EntrySignatureValidator().validate_entries(entries)} == {"never"}


def test_calls_on_several_loops() -> None:
    validator, entries = EntrySignatureValidator(), signed_ones(20)
    wrong: list[Any] = []

    def work() -> None:
        results = asyncio.run(validator.validate_entries(entries))
        wrong.extend(result for result in results if not result.valid)

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert wrong == []


async def test_the_same_entry_twice_in_a_batch_is_cached_once() -> None:
    validator = EntrySignatureValidator()
    results = await validator.validate_entries(signed_ones(1) * 5)
    assert [result.valid for result in results] == [True] * 5
    assert validator.get_stats()["cache_size"] == 1
