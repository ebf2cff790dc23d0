"""What a user installs: one version number, typing files, stubs that tell the truth, nothing that does not belong."""

import importlib.metadata
import os
import re
import subprocess
import sys
import tarfile
from collections.abc import Callable
from pathlib import Path

import pytest

import peercore
from peercore import _core
from peercore.overlay.catalog import SERVICES

pytestmark = pytest.mark.integration

ROOT = Path(__file__).resolve().parents[3]
PACKAGE = Path(peercore.__file__).parent
VERSION = re.search(r'^version = "(.+)"$', (ROOT / "pyproject.toml").read_text(encoding="utf-8"), re.MULTILINE)[1]
# What stubtest cannot see. The getters that make the first two pass for a coroutine and a function answer with another
# class on purpose, while stubtest reads the attribute from the type, where it is `type`. The classes have
# pybind11's own metaclass, for which there is no stub.
ALLOWED = """
peercore._core.NativeCoroutine.__class__
peercore._core.NativeMethod.__class__
peercore._core.DatabaseGuard
peercore._core.ClaimedRows
peercore._core.ClaimedRows.__init__
peercore._core.Schedule
peercore._core.HttpSender
peercore._core.ExpiryWatch
peercore._core.IdleConnection
peercore._core.MessageFactory
peercore._core.QueueEngine
peercore._core.EntryTable
peercore._core.TrustedHeartbeats
peercore._core.EntryVerifier
peercore._core.SigningKey
peercore._core.WebSocketHandshake
peercore._core.WebSocketServerHandshake
peercore._core.LoopIo
peercore._core.ManualClock
peercore._core.Dht
peercore._core.StreamBuffers
peercore._core.CircuitCarrier
peercore._core.ReceiveHook
peercore._core.ReceiveHook.__init__
peercore._core.PendingRequest
peercore._core.PendingRequest.__init__
peercore._core.HttpLease
peercore._core.Admission
peercore._core.Admission.__init__
peercore._core.BreakerState
peercore._core.HttpPeer
peercore._core.Node
peercore._core.Relay
peercore._core.Membership
peercore._core.DotStore
peercore._core.StateBatch
peercore._core.WriterSnapshot
peercore._core.WriterSnapshot.__init__
peercore._core.Pacer
peercore._core.BaseDelay
peercore._core.HopForwarding
peercore._core.RouteLearner
peercore._core.Dht
peercore._core.DhtTable
peercore._core.DhtLookup
peercore._core.OnionCodec
peercore._core.ReplyKeys
peercore._core.ReplyKeys.__init__
peercore._core.CircuitKeys
peercore._core.CircuitKeys.__init__
peercore._core.CircuitStream
peercore._core.CircuitLine
peercore._core.CircuitLine.__init__
"""


@pytest.fixture(scope="module")
def sdist(tmp_path_factory: pytest.TempPathFactory) -> set[str]:
    """Return the names in a source distribution of this tree, without its top folder."""
    folder = tmp_path_factory.mktemp("sdist")
    code = "import sys; from scikit_build_core.build import build_sdist; build_sdist(sys.argv[1])"
    subprocess.run([sys.executable, "-c", code, str(folder)], cwd=ROOT, check=True, capture_output=True, timeout=120)
    (archive,) = folder.glob("*.tar.gz")
    with tarfile.open(archive) as tar:
        return {name.partition("/")[2] for name in tar.getnames()}


def installed_files() -> list[str]:
    """Return what pip has installed. `make` removes that copy afterwards, so that the sources are used."""
    return [line.partition(",")[0] for line in importlib.metadata.distribution("peercore").read_text("RECORD").split()]


def test_version_is_the_one_of_pyproject() -> None:
    assert peercore.__version__ == _core.__version__ == importlib.metadata.version("peercore") == VERSION


def test_changelog_tells_what_the_version_brought() -> None:
    changelog = (ROOT / "docs/changelog.md").read_text(encoding="utf-8")
    versions = re.findall(r"^## (\d\S*) - (?:\d{4}-\d\d-\d\d|unreleased)$", changelog, re.MULTILINE)
    assert versions[0] == VERSION


def test_version_is_written_in_one_place() -> None:
    literal = re.compile(rf"""["']{re.escape(VERSION)}["']""")
    sources = [path for folder in ("cpp", "python") for path in (ROOT / folder).rglob("*") if path.is_file()]
    sources = [path for path in sources if path.suffix in {".cpp", ".hpp", ".py", ".pyi", ".txt", ".cmake"}]
    assert sources
    assert [path for path in sources if literal.search(path.read_text(encoding="utf-8"))] == []


@pytest.mark.parametrize("name", ["py.typed", "_core.pyi"])
def test_typing_files_are_shipped(name: str) -> None:
    assert f"peercore/{name}" in installed_files()


def test_installation_holds_the_package_and_nothing_else() -> None:
    names = installed_files()
    assert sum(name.startswith("peercore/_core.") and name.endswith(".so") for name in names) == 1
    stray = re.compile(r"(^|/)(tests?|benchmarks|cpp|include|lib|cmake)/|\.(cpp|hpp|a|o|cmake)$|^(?!peercore)")
    expected = re.compile(r"^(\.\./)+bin/|^peercore/lib/licences/")
    assert [name for name in names if stray.search(name) and not expected.search(name)] == []


def test_installation_has_the_licences_of_the_code_in_the_extension() -> None:
    libraries = subprocess.check_output(["ldd", _core.__file__], text=True)
    linked_in = ["pybind11"] if "libsodium.so" in libraries else ["libsodium", "pybind11"]
    assert {f"peercore/lib/licences/{name}.txt" for name in linked_in} <= set(installed_files())


def test_sdist_holds_every_source(sdist: set[str]) -> None:
    top = ["pyproject.toml", "CMakeLists.txt", "Makefile", "README.md", "LICENSE", ".ci/install-package"]
    top += [path.relative_to(ROOT).as_posix() for path in ROOT.glob(".ci/make/*.mk")]
    suffixes = {".cpp", ".hpp", ".py", ".pyi", ".cmake", ".txt", ".typed", ".md"}
    sources = [
        path.relative_to(ROOT).as_posix()
        for folder in ("cpp", "python", "tests", "benchmarks")
        for path in (ROOT / folder).rglob("*")
        if path.is_file() and path.suffix in suffixes and "__pycache__" not in path.parts
    ]
    assert {*top, *sources} - sdist == set()


def test_sdist_holds_nothing_that_was_built(sdist: set[str]) -> None:
    built = re.compile(r"^(build|dist|wheelhouse|\.git)/|__pycache__|\.(so|o|a|pyc|whl|gz)$|_cache/|\.hypothesis/")
    assert [name for name in sdist if built.search(name)] == []


@pytest.fixture
def stubtest(tmp_path: Path) -> Callable[[str], subprocess.CompletedProcess[str]]:
    """Return a function that runs mypy's stubtest on the shipped stub with the given text added to it."""

    def run(extra: str) -> subprocess.CompletedProcess[str]:
        stubs = tmp_path / "peercore"
        stubs.mkdir()
        (stubs / "__init__.pyi").touch()
        (stubs / "_core.pyi").write_text((PACKAGE / "_core.pyi").read_text(encoding="utf-8") + extra, encoding="utf-8")
        (tmp_path / "allowed").write_text(ALLOWED, encoding="utf-8")
        command = [sys.executable, "-m", "mypy.stubtest", "--allowlist", "allowed", "peercore._core"]
        env = {**os.environ, "MYPYPATH": str(tmp_path)}
        return subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=300)

    return run


def test_stubs_agree_with_the_compiled_module(stubtest: Callable[[str], subprocess.CompletedProcess[str]]) -> None:
    run = stubtest("")
    assert run.returncode == 0, run.stdout + run.stderr


# stubtest says nothing when it finds no stub for a module whose name starts with an underscore, so that it was read is
# shown by the opposite.
def test_stub_of_something_that_is_not_there_is_found_out(
    stubtest: Callable[[str], subprocess.CompletedProcess[str]],
) -> None:
    run = stubtest("\ndef not_there() -> None: ...\n")
    assert run.returncode == 1, run.stdout + run.stderr
    assert "_core.not_there" in run.stdout


@pytest.mark.parametrize("service", SERVICES)
def test_a_service_imports_nothing_slow_that_few_calls_need(service: str) -> None:
    slow = {"fastapi", "starlette", "aiohttp", "prometheus_client", "typer", "rich", "mimetypes", "uuid", "secrets"}
    slow |= {"peercore.queue.delivery", "peercore.multi_hop.file"}
    if service != "connection_pool":
        slow |= {"peercore.pool.manager", "peercore.pool.config"}
    if service != "rate_limiter":
        slow.add("peercore.ratelimit.config")
    if service == "distributed_registry":
        slow |= {"random", "peercore.registry.validator"}
    if service in ("connection_pool", "message_router", "multi_hop_router"):
        slow.add("peercore.services.registry")
    if service in ("connection_pool", "distributed_registry", "message_router", "multi_hop_router"):
        slow |= {"pathlib", "urllib.parse"}
    # No service can do without `logging`, which imports pathlib through `traceback`.
    code = "import logging, sys; before = {*sys.modules}\n"
    code += f"import {SERVICES[service]}; print(*sys.modules.keys() - before)"
    imported = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    assert SERVICES[service] in imported
    assert slow.isdisjoint(imported), slow.intersection(imported)
