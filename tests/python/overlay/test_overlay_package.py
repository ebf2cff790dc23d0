"""A service that is a package, and modules of others that have the names of v1.2's DHT."""

import pkgutil

import pytest
from stack_process import copy_stack, python, run_code

from peercore.cli import doctor
from peercore.overlay import catalog
from peercore.services import dht


@pytest.fixture
def stack(tmp_path):
    stack = copy_stack(tmp_path)
    write(stack / "services", "dht/node.py", "dht_node.py", "kademlia_dht.py")
    (stack / "services/dht/__init__.py").write_text("from .node import THEIRS\n")
    return stack


def write(folder, *files):
    for path in (folder / file for file in files):
        path.parent.mkdir(exist_ok=True)
        path.write_text("THEIRS = True\n")


def test_the_catalog_has_every_submodule():
    assert {"dht": tuple(each.name for each in pkgutil.iter_modules(dht.__path__))} == catalog.SUBMODULES


def test_submodules_are_one_object_under_every_name_until_uninstall(stack):
    code = """
        import importlib.util, peercore, sys
        peercore.install()
        import dht.node, services.dht.node, peercore.services.dht.node as native
        from services.dht.router import NodeInfo
        assert dht.node is sys.modules["dht.node"] is sys.modules["services.dht.node"] is native
        assert NodeInfo is dht.NodeInfo and native.__spec__.name == "peercore.services.dht.node"
        assert importlib.util.find_spec("dht.missing") is None
        peercore.uninstall()
        assert not [name for name in sys.modules if name.startswith(("dht", "services.dht"))]
        from dht.node import THEIRS
    """
    run_code(code, path=[stack, stack / "services"])


@pytest.mark.parametrize("name", ["dht", "services.dht"])
def test_force_replaces_imported_submodules_and_uninstall_restores_them(stack, name):
    code = f"""
        import peercore, sys, {name}.node as old
        try:
            peercore.install()
        except RuntimeError:
            peercore.install(force=True)
        from {name}.node import NodeID
        peercore.uninstall()
        assert sys.modules["{name}.node"] is old is sys.modules["{name}"].node
    """
    run_code(code, path=[stack, stack / "services"])


@pytest.mark.parametrize(
    "files",
    [
        ["dht/__init__.py", "dht/node.py", "dht_node.py", "kademlia_dht.py", "kademlia.py"],
        ["dht.py", "registry.py"],
    ],
)
def test_modules_of_others_stay_theirs(tmp_path, files):
    write(tmp_path, *files)
    names = [file.removesuffix(".py").removesuffix("/__init__").replace("/", ".") for file in files if "dht" in file]
    code = f"""
        import importlib, peercore
        peercore.install()
        assert all(importlib.import_module(name).THEIRS for name in {names})
        assert peercore.installed()["dht"] == ("services.dht",)
        import kademlia, services.dht.node
        assert "peercore" not in kademlia.__name__ and services.dht.node.NodeID
    """
    run_code(code, path=[tmp_path])


def test_run_replaces_them(stack):
    (stack / "main.py").write_text("from services import dht, dht_node, kademlia_dht as k\nprint(dht.NodeID, k.K)\n")
    done = python("-m", "peercore", "run", "main.py", cwd=stack)
    assert (done.stdout, done.stderr) == ("<class 'peercore.http_dht.types.NodeID'> 20\n", "")


@pytest.mark.integration
def test_doctor_looks_into_submodules(stack):
    user = stack / "user.py"
    user.write_text("from services.dht.node import NodeID\nfrom dht import router, KademliaDHT\nrouter.DHTValue\n")
    verdicts = {check["name"]: check["detail"] for check in doctor.examine(stack)["checks"]}
    assert verdicts["dht fits"] == "uses: 3, all supported"
    user.write_text("from services.dht.node import Gone\nimport dht.crypto\n")
    (stack / "services/dht/node.py").write_text("THEIRS = Gone = True\n")
    write(stack / "services", "dht/crypto.py")
    verdicts = {check["name"]: check["detail"] for check in doctor.examine(stack)["checks"]}
    assert verdicts["dht fits"] == "peercore's module has no node.Gone (user.py:1), crypto (user.py:2)"
