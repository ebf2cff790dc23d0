"""Applications inspect and mock the public names, which evaluates their annotations unless those are strings."""

import inspect
import typing
from unittest import mock

import pytest

from peercore.mesh.sync_parts import SyncJob
from peercore.tasks import Job
from tests.python.release import surface

pytestmark = pytest.mark.integration


def has_builtin_constructor(value):
    """Return whether this is an exception class that is constructed like `Exception`, which has no signature."""
    return inspect.isclass(value) and issubclass(value, BaseException) and not inspect.isfunction(value.__init__)


@pytest.mark.parametrize("examine", [inspect.signature, mock.create_autospec])
def test_it_works_on_every_public_name(examine):
    callables = {name: value for name, value in surface.public_names().items() if callable(value)}
    assert {"peercore:Mesh.send", "peercore.cbor:encode"} <= callables.keys()
    failures = {}
    for name, value in callables.items():
        try:
            examine(value)
        except Exception as error:
            if not (examine is inspect.signature and has_builtin_constructor(value)):
                failures[name] = error
    assert failures == {}


@pytest.mark.parametrize("job", [Job, SyncJob])
def test_the_hints_of_a_generic_class_resolve(job):
    assert typing.get_type_hints(job.result)["return"] is job.__parameters__[0]
