"""Objects of native classes that cannot be pickled say so, with every protocol: pybind11's would end the process."""

import copy
import pickle

import pytest

from peercore import _core
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.entry_validator import EntrySignatureValidator

PROTOCOLS = range(pickle.HIGHEST_PROTOCOL + 1)


def from_pybind11(value):
    return isinstance(value, type) and "pybind11" in type(value).__name__


@pytest.fixture(params=["SigningKey", "EntryVerifier", "EntryTable"])
def native(request):
    validator = EntrySignatureValidator()
    return {
        "SigningKey": _core.SigningKey.generate,
        "EntryVerifier": lambda: validator._verifier,
        "EntryTable": lambda: DistributedRegistry("here")._table,
    }[request.param]()


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_they_are_not_pickled(native, protocol):
    with pytest.raises(TypeError):
        pickle.dumps(native, protocol)


def test_they_are_not_copied(native):
    with pytest.raises(TypeError):
        copy.copy(native)


def test_every_class_of_pybind11_has_its_own_answer():
    classes = [value for value in vars(_core).values() if from_pybind11(value)]
    assert {each.__name__ for each in classes} >= {"SigningKey", "EntryVerifier", "QueueEngine"}
    assert [each.__name__ for each in classes if "__reduce_ex__" not in vars(each)] == []
