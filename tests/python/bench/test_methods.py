"""The benchmark of every method has a row for every method."""

from __future__ import annotations

import importlib

import pytest

from benchmarks.methods.calls import SUBJECTS, Subject
from benchmarks.methods.parts import PARTS
from peercore.bench import baseline
from peercore.bench.components import SERVICES


def public_methods(kind: type) -> set[str]:
    return {name for name in dir(kind) if not name.startswith("_") and callable(getattr(kind, name))}


@pytest.mark.parametrize("subject", SUBJECTS, ids=lambda subject: subject.name)
def test_no_public_method_lacks_a_row(subject: Subject) -> None:
    ours = getattr(importlib.import_module(f"peercore.services.{subject.module}"), subject.name)
    theirs = getattr(baseline.find().load(subject.module), subject.name)
    assert public_methods(ours) == {method for call in subject.calls for method in call.methods}
    compared = {method for call in subject.calls if call.theirs is not None for method in call.methods}
    assert public_methods(theirs) <= compared


def test_every_service_is_there_and_no_row_hides_another() -> None:
    assert {subject.module for subject in SUBJECTS} >= set(SERVICES)
    assert len(PARTS) == sum(len(subject.calls) for subject in SUBJECTS)
