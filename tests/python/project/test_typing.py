"""mypy and pyright accept the manual's programs, and reject options that are misspelled or have the wrong type."""

import inspect
import json
import os
import subprocess
import sys
import typing
from pathlib import Path
from typing import NamedTuple

import pytest
from manual_examples import CLASSES_WITH_EXAMPLES, PAGES, ROOT, docstring_example, files_of, programs_of

from peercore import Mesh, Node, SyncMesh
from peercore.mesh.sync_parts import SyncTasks
from peercore.multi_hop.options import HopKeywords, HopOptions
from peercore.node.options import NodeKeywords
from peercore.pool import manager
from peercore.pool.config import WebSocketConnectionConfig
from peercore.pool.options import PeerKeywords
from peercore.pool.peer_defaults import PeerDefaults
from peercore.pool.websocket.options import WebSocketPeerKeywords
from peercore.queue.options import QueueOptions
from peercore.ratelimit.endpoint import LimiterKeywords
from peercore.services.connection_pool import PooledConnectionManager, WebSocketConnectionPool
from peercore.services.multi_hop_router import MultiHopRouter, init_multi_hop_router
from peercore.services.persistent_offline_queue import PersistentOfflineQueue
from peercore.services.rate_limiter import EndpointRateLimiter, TokenBucketRateLimiter

PRELUDE = """
import math
from datetime import timedelta
from pathlib import Path
from typing import Any, assert_type

from peercore import Mesh, SyncMesh
from peercore.services.connection_pool import PeerConnectionPool, PooledConnectionManager, WebSocketConnectionPool
from peercore.services.distributed_registry import DistributedRegistry
from peercore.services.message_router import MessageRouter
from peercore.services.multi_hop_router import MultiHopRouter, init_multi_hop_router
from peercore.services.persistent_offline_queue import PersistentOfflineQueue
from peercore.services.rate_limiter import EndpointRateLimiter, TokenBucketRateLimiter
from peercore.services.registry import ServiceRegistry
from peercore.tasks import Task

class Count(Task):
    def process(self) -> int:
        return 1

class Fetch(Task):
    async def process(self) -> str:
        return ""
"""

# Each call has a place for an option, and comes with the name of a numeric one.
CALLS = [
    ("ServiceRegistry({})", "max_clock_skew"),
    ("DistributedRegistry('a', {})", "gossip_interval"),
    ("MessageRouter({})", "dedup_ttl"),
    ("MultiHopRouter('a', {})", "confirm_timeout"),
    ("init_multi_hop_router('a', {})", "confirm_timeout"),
    ("TokenBucketRateLimiter({})", "max_buckets"),
    ("EndpointRateLimiter({})", "max_buckets"),
    ("PersistentOfflineQueue('q.db', {})", "lease_seconds"),
    ("PooledConnectionManager({})", "max_answer_bytes"),
    ("PooledConnectionManager().register_peer('a', 'http://a', {})", "total_timeout"),
    ("WebSocketConnectionPool({})", "queue_ttl"),
    ("WebSocketConnectionPool().register_peer('a', 'ws://a', {})", "heartbeat_interval"),
    ("Mesh(None, {})", "max_calls"),
    ("Mesh(None, {})", "give_up_after"),
    ("SyncMesh(None, {})", "max_calls"),
    ("SyncMesh(None, {})", "give_up_after"),
    ("Mesh(None).tasks.map([Count()], {})", "retries"),
    ("SyncMesh(None).tasks.map([Count()], {})", "retries"),
    ("SyncMesh(None).tasks.submit(Count(), {})", "retries"),
]
CORRECT_CALLS = [call.format(f"{option}=10") for call, option in CALLS]
MISSPELLED_CALLS = [call.format(f"{option[:-1]}=10") for call, option in CALLS]
MISTYPED_CALLS = [call.format(f"{option}='ten'") for call, option in CALLS]

CORRECT_USES = """
async def results_have_types(mesh: Mesh, sync: SyncMesh) -> None:
    assert_type(await (await mesh.tasks.submit(Count())).result(), int)
    assert_type(await (await mesh.tasks.submit(Fetch())).result(), str)
    assert_type(await anext(mesh.tasks.map([Count()])), int)
    assert_type(await anext(mesh.tasks.map([Fetch()])), str)
    assert_type(sync.tasks.submit(Count()).result(), int)
    assert_type(sync.tasks.submit(Fetch()).result(), str)
    assert_type(next(sync.tasks.map([Count()])), int)
    assert_type(next(sync.tasks.map([Fetch()])), str)

def less_common_values(pool: PooledConnectionManager) -> None:
    Mesh(None, give_up_after=timedelta(seconds=5), max_peers=math.inf, tls_certificate=Path("a.pem"))
    EndpointRateLimiter(cleanup_interval=0.5, max_buckets=None)
    pool.register_peer("a", "https://a", total_timeout=None, keepalive_timeout=0.5)
    pool.register_peer("a", "https://a", ca_file=Path("a.pem"), headers=[("a", "b")], spki_pins=[b""])
    WebSocketConnectionPool().register_peer("a", "ws://a", heartbeat_interval=None)

def options_from_a_file(settings: dict[str, Any]) -> None:
    Mesh(None, **settings)
    SyncMesh(None, **settings)
    PersistentOfflineQueue("q.db", **settings)

class OwnPool(PooledConnectionManager):
    def register_peer(self, peer_id: str, base_url: str, **kwargs: Any) -> PeerConnectionPool:
        return super().register_peer(peer_id, base_url, **kwargs)
"""


class Diagnostic(NamedTuple):
    """An error that a type checker reports."""

    path: Path
    line_index: int
    message: str

    @property
    def source(self) -> str:
        return self.path.read_text().splitlines()[self.line_index]


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with all programs, so that each checker has to analyse peercore only once."""
    sources = {
        "correct.py": "\n".join([PRELUDE, CORRECT_USES, *CORRECT_CALLS]),
        "wrong.py": "\n".join([PRELUDE, *MISSPELLED_CALLS, *MISTYPED_CALLS]),
        # An application's own `services` package, as `peercore.install` makes it appear.
        "services/__init__.py": "",
        "services/rate_limiter.py": "from peercore.services.rate_limiter import *",
    }
    for name in CLASSES_WITH_EXAMPLES:
        sources[f"docstring_{name.partition(':')[2]}.py"] = docstring_example(name)
    for page in PAGES:
        for program in programs_of(page):
            sources[f"{page.stem}_{len(sources)}.py"] = program
        if page != ROOT / "docs/mesh/frameworks.md":  # its files are only excerpts
            files = files_of(page)
            assert sources.keys().isdisjoint(files)
            sources |= files

    directory = tmp_path_factory.mktemp("programs")
    (directory / "services").mkdir()
    for name, source in sources.items():
        (directory / name).write_text(source)
    return directory


def run_checker(directory: Path, *arguments: str) -> str:
    # These variables could make pyright's launcher download another version than the installed one.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYRIGHT_")}
    command = [sys.executable, "-m", *arguments, "."]
    result = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False)
    assert result.stdout, result.stderr
    assert result.returncode == 1, result.stdout + result.stderr  # it has checked all files, and rejected wrong.py
    return result.stdout


def mypy(directory: Path) -> list[Diagnostic]:
    output = run_checker(directory, "mypy", "--check-untyped-defs", "--follow-imports=silent", "--output=json")
    return [
        Diagnostic(directory / report["file"], report["line"] - 1, report["message"])
        for report in map(json.loads, output.splitlines())
        if report["severity"] == "error"
    ]


def pyright(directory: Path) -> list[Diagnostic]:
    # With --outputjson, the launcher also skips its online check for a newer version.
    output = run_checker(directory, "pyright", "--outputjson", "--pythonpath", sys.executable)
    return [
        Diagnostic(Path(report["file"]), report["range"]["start"]["line"], report["message"])
        for report in json.loads(output)["generalDiagnostics"]
        if report["severity"] == "error"
    ]


@pytest.fixture(scope="module", params=[pytest.param(mypy, marks=pytest.mark.extended), pyright])
def errors(request: pytest.FixtureRequest, programs: Path) -> list[Diagnostic]:
    return request.param(programs)


@pytest.mark.integration
def test_the_examples_and_correct_options_are_accepted(errors: list[Diagnostic]) -> None:
    unexpected = [error for error in errors if error.path.name != "wrong.py"]
    # One example imports fastmcp, which no extra installs.
    unexpected = [error for error in unexpected if not error.source.startswith("from fastmcp")]
    assert not unexpected, "\n".join(f"{error.path.name}: {error.source}\n{error.message}" for error in unexpected)


@pytest.mark.integration
def test_misspelled_and_mistyped_options_are_rejected(errors: list[Diagnostic]) -> None:
    rejected = {error.source for error in errors if error.path.name == "wrong.py"}
    assert rejected == {*MISSPELLED_CALLS, *MISTYPED_CALLS}


def defaults_of(cls: type) -> dict[str, object]:
    return {name: parameter.default for name, parameter in inspect.signature(cls).parameters.items()}


@pytest.mark.parametrize(
    ("keywords", "accepted"),
    [
        (NodeKeywords, defaults_of(Node).keys() - {"identity", "listen", "allow"}),
        (LimiterKeywords, defaults_of(TokenBucketRateLimiter).keys() - {"default_config"}),
        (HopKeywords, set(defaults_of(HopOptions))),
        (PeerKeywords, {*manager._CONFIG, *manager._TLS, *PeerDefaults._fields}),
        (
            WebSocketPeerKeywords,
            {*defaults_of(WebSocketConnectionConfig), "discard_replies"} - {"peer_id", "endpoint_url"},
        ),
    ],
)
def test_the_declared_keywords_are_those_accepted_at_run_time(keywords: type, accepted: set[str]) -> None:
    assert keywords.__optional_keys__ == accepted


def test_the_queue_declares_every_option_with_its_default() -> None:
    declared = defaults_of(PersistentOfflineQueue)
    del declared["db_path"]
    assert declared == defaults_of(QueueOptions)


@pytest.mark.parametrize(
    "function",
    [
        EndpointRateLimiter.__init__,
        Mesh.__init__,
        MultiHopRouter.__init__,
        PersistentOfflineQueue.__init__,
        PooledConnectionManager.register_peer,
        SyncMesh.__init__,
        SyncTasks.map,
        SyncTasks.submit,
        WebSocketConnectionPool.register_peer,
        init_multi_hop_router,
    ],
    ids=lambda function: function.__qualname__,
)
def test_annotations_can_be_evaluated_at_run_time(function: object) -> None:
    assert "return" in typing.get_type_hints(function)


@pytest.mark.parametrize("cls", [Mesh, SyncMesh])
def test_an_unknown_option_names_mesh_and_creates_no_directory(cls: type, tmp_path: Path) -> None:
    with pytest.raises(TypeError, match=r"^Mesh\(\) got an unexpected keyword argument 'lisen'$"):
        cls(tmp_path / "state", create=True, lisen=None)
    assert not (tmp_path / "state").exists()
