"""What users do with the classes `Mesh` and `Space` themselves: read their help, mock them, and derive from them."""

import inspect
import pydoc
from unittest import mock

import pytest

from peercore import Mesh
from peercore.spaces import Space


@pytest.fixture
async def mesh():
    async with Mesh(None, create=True, name="ann", listen=None) as mesh:
        yield mesh


async def test_the_classes_declare_all_that_their_objects_offer(mesh):
    for each in (mesh, await mesh.space("plan")):
        public = {name: value for name, value in vars(each).items() if not name.startswith("_")}
        declared = {name for cls in type(each).__mro__ for name in inspect.get_annotations(cls)}
        assert public.keys() <= declared
        assert [name for name, value in public.items() if callable(value)] == []


async def test_a_mock_has_the_methods_and_checks_their_arguments():
    fake, space = mock.create_autospec(Mesh, instance=True), mock.create_autospec(Space, instance=True)
    fake.space.return_value = space
    await fake.send("ben", "greeting")
    await (await fake.space("plan", keep=60)).append("note")
    fake.register_agent("echo", print, allow=["ben"])
    fake.send.assert_awaited_once_with("ben", "greeting")
    space.append.assert_awaited_once_with("note")
    with pytest.raises(TypeError):
        fake.register_agent("echo", print, alow=["ben"])


def test_help_describes_the_methods():
    text = pydoc.render_doc(Mesh, renderer=pydoc.plaintext)
    for method in (Mesh.send, Mesh.on, Mesh.space, Mesh.register_agent, Mesh.asgi_app, Mesh.load_config):
        assert method.__doc__.partition("\n")[0] in text
        assert not method.__doc__.startswith("As `")


async def test_a_subclass_overrides_a_method():
    class Prefixed(Mesh):
        async def space(self, name, **options):
            return await super().space(f"test-{name}", **options)

    async with Prefixed(None, create=True, name="ann", listen=None) as mesh:
        assert (await mesh.space("plan")).name == "test-plan"
