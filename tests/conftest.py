"""What tests of every kind share: servers, each started once by the first test that asks for it."""

from __future__ import annotations

import ctypes
import gc
import importlib
import os
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import HealthCheck, settings
from privileges import skip_unprivileged

# The extension reads this when it is imported, here and in the programs that tests start.
os.environ["PEERCORE_ASSERTIONS"] = "1"

# make fixes the hashes of pytest's workers. The programs that tests start must still disagree about them, as users' do.
if "PYTEST_XDIST_WORKER" in os.environ:
    os.environ.pop("PYTHONHASHSEED", None)

collect_ignore = ["data"]  # the example stack there has tests of its own, which python/test_example_stack.py runs

# By default Hypothesis fails an example that takes 200 ms, as any example can on a busy machine or under an emulator.
settings.register_profile("fresh", settings.default, deadline=None, suppress_health_check=[HealthCheck.too_slow])
# Seeded examples keep a run from failing by chance. `pytest --hypothesis-profile=fresh` tries new ones.
settings.register_profile("seeded", settings.get_profile("fresh"), derandomize=True)
settings.load_profile("seeded")

# Links, and the HTTP clients of tests and their programs, would send to a proxy that the developer's shell names.
for _name in [each for each in os.environ if each.lower().endswith("_proxy")]:
    del os.environ[_name]

_NOT_QUICK = {"integration", "slow", "released", "outside", "soak"}
_INTEGRATION_FIXTURES = {"namespaces", "nginx_server", "postgres_server"}
_INTEGRATION_PROGRAMS = {
    *("initdb", "miniupnpd", "mosquitto", "nats-server", "nginx", "pgbouncer", "rabbitmq-server", "redis-server"),
    *("ip", "mount", "nft", "nsenter", "turnserver", "unshare"),
}

if TYPE_CHECKING:
    from peercore.bench.certificates import Authority
    from peercore.bench.nginx import Nginx
    from tests.servers.asgi import AsgiServer


def pytest_configure(config: pytest.Config) -> None:
    from peercore.base.platform import POSIX

    config.pluginmanager.import_plugin("tests.plugins.sampled")
    if POSIX:
        config.pluginmanager.import_plugin("tests.plugins.posix_build")
    # Let Ctrl-C reach the programs that tests start: those of a shell's background job would ignore it.
    if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_sessionstart() -> None:
    """Under LeakSanitizer, load the modules made with cffi unwatched.

    The import of each leaks its FFI object. The interpreter allocates that, so no suppression can name it.
    """
    process = ctypes.CDLL(None)
    if hasattr(process, "__lsan_disable"):
        process["__lsan_disable"]()
        for name in ("cryptography.hazmat.bindings._rust", "nacl._sodium"):
            importlib.import_module(name)
        process["__lsan_enable"]()


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Spare the garbage collector the tests themselves: they are many, and stay to the end."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


def pytest_itemcollected(item: pytest.Function) -> None:
    if not _INTEGRATION_FIXTURES.isdisjoint(item.fixturenames):
        item.add_marker("integration")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Fail a test of `make test` that needs a server or root, also on a machine that has both."""
    start = subprocess.Popen.__init__

    def checked(self: subprocess.Popen[Any], args: Any, *more: Any, **options: Any) -> None:
        words = args if isinstance(args, list | tuple) else [args]
        if needed := _INTEGRATION_PROGRAMS.intersection(os.path.basename(str(word)) for word in words):
            pytest.fail(f"a test that runs {min(needed)} needs the marker `integration`")
        start(self, args, *more, **options)

    with pytest.MonkeyPatch.context() as patch:
        if _NOT_QUICK.isdisjoint(marker.name for marker in item.iter_markers()):
            patch.setattr(subprocess.Popen, "__init__", checked)
        return (yield)


def pytest_runtest_logfinish() -> None:
    """End the timers of the registries that a test leaves behind, or they would save to a later test's failing disk."""
    if background_saves := sys.modules.get("peercore.registry.background_saves"):
        for saves in background_saves._all():
            saves._timer = None


@pytest.fixture(scope="module", autouse=True)
def _few_objects_to_collect() -> Iterator[None]:
    """Spare the garbage collector what outlives a file of tests: some tests have it run hundreds of times."""
    yield
    gc.collect()
    gc.freeze()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Make a test's log fit to be passed on by pytest-xdist's workers: names in it may be no UTF-8."""
    report = yield
    report.sections = [(name, text.encode("utf-8", "backslashreplace").decode()) for name, text in report.sections]
    return report


@pytest.fixture(scope="session")
def namespaces() -> None:
    """Skip a test that needs network namespaces where none can be made."""
    from benchmarks.namespaces import NoNamespaces, hosts

    try:
        with hosts(1):
            pass
    except NoNamespaces as error:
        skip_unprivileged(f"no network namespaces can be made here: {error}")


@pytest.fixture(scope="session")
def ipv6() -> None:
    """Skip a test that needs the address ::1, which many containers lack."""
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("the host has no IPv6")


@pytest.fixture(scope="session")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    """A certificate authority of this run. Its `ca_file` is to be trusted; `issue()` makes certificates."""
    from peercore.bench.certificates import Authority

    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="session")
def asgi_server() -> Iterator[AsgiServer]:
    """uvicorn with a FastAPI application (tests/servers/asgi_app.py)."""
    from tests.servers.asgi import running

    with running() as server:
        yield server


@pytest.fixture(scope="session")
def nginx_server(authority: Authority) -> Iterator[Nginx]:
    """nginx: plain, with TLS for localhost and 127.0.0.1 (of `authority`), and on a Unix socket."""
    from peercore.bench.nginx import Tls, running

    certificate = authority.issue("nginx")
    tls = Tls(certificate.certificate_file, certificate.key_file)
    with tempfile.TemporaryDirectory(prefix="nginx-") as folder, running(Path(folder), tls, unix_socket=True) as nginx:
        yield nginx
