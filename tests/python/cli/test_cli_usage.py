"""`python -m peercore doctor PATH`: whether a stack finds in the native services what it uses of v1.2's."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from stack_process import copy_stack

from peercore.cli import doctor, usage
from peercore.overlay import catalog

pytestmark = pytest.mark.integration

BASELINE = Path(__file__).parents[3] / "benchmarks/baseline"
EXTENSION = """
Gone = Sliding = sliding = a = Nothing = None
class Extended:
    def __init__(self):
        self._kept = 1
class RateLimitConfig(Extended): ...
def get_endpoint_rate_limiter() -> "Extended | None": ...
def get_rate_limiter() -> TokenBucketRateLimiter: ...
"""


@pytest.fixture
def stack(tmp_path: Path) -> Path:
    """A stack with the whole of v1.2's rate limiter in it."""
    found = copy_stack(tmp_path)
    (found / "services/rate_limiter.py").write_text((BASELINE / "rate_limiter.py").read_text())
    return found


def fits(stack: Path) -> dict[str, usage.Fit]:
    return usage.examine(stack, catalog.modules_in(str(stack / "services")))[0]


def extend_limiter(stack: Path) -> None:
    """Give v1.2's rate limiter names and a private attribute that the native one lacks."""
    own = stack / "services/rate_limiter.py"
    own.write_text(own.read_text() + EXTENSION)


def test_a_stack_that_fits(stack: Path) -> None:
    (stack / "metrics.py").write_text(
        "import services.rate_limiter\n"
        "from services import rate_limiter as limits\n"
        "limiter = limits.get_rate_limiter()\n"
        "print(len(limiter._buckets), services.rate_limiter.RateLimitConfig, limiter._own_idea)\n"
    )
    found = fits(stack)
    assert [fit.missing for fit in found.values() if fit.missing] == []
    assert found["rate_limiter"].places >= 6
    assert found["rate_limiter"].private == ["_buckets", "_rate_limiter"]


def test_every_service_gets_a_verdict(stack: Path) -> None:
    (stack / "services/message_router.py").unlink()
    (stack / "services/agent.py").write_text("import message_router\nimport connection_pool\nx._pools, x._gone\n")
    report = doctor.examine(stack)
    assert report["ok"]
    verdicts = {check["name"]: check["detail"] for check in report["checks"] if check["name"].endswith(" fits")}
    assert set(verdicts) == {f"{name} fits" for name in (*catalog.SERVICES, "message_queue")}
    assert verdicts["entry_validator fits"] == "not used"
    assert "private attributes: _entries" in verdicts["distributed_registry fits"]
    assert "private attributes: _pools" in verdicts["connection_pool fits"]
    (stack / "services/agent.py").write_text("from message_router import MessageRouter\n")
    verdicts = {check["name"]: check["detail"] for check in doctor.examine(stack)["checks"]}
    assert (
        "the v1.2 source file is missing, so other private attributes were not checked"
        in verdicts["message_router fits"]
    )


def test_the_chunk_manager_has_the_private_attributes_of_v1_2s(stack: Path) -> None:
    (stack / "more.py").write_text(
        "from chunked_transfer import ChunkManager as M\nM()._pending_resend, M()._ack_waiters"
    )
    fit = fits(stack)["chunked_transfer"]
    assert (fit.missing, fit.private) == ([], ["_ack_waiters", "_lock", "_pending_resend", "_send_buffers"])


@pytest.mark.parametrize("file", ["tests/deep/more.py", "services/test_more.py", "more_test.py", "conftest.py"])
def test_warnings_about_test_files_are_summed_up(stack: Path, file: str) -> None:
    text = "import rate_limiter\nrate_limiter.Nowhere, info['retry_after'], __import__(input())\n"
    text += "from peer_service import MessageQueue\nMessageQueue()._retry_loop\n"
    (stack / "latest_news.py").write_text(text)
    before = doctor.examine(stack)
    assert (len(before["warnings"]) >= 4, before["test_warnings"]) == (True, [])
    (stack / file).parent.mkdir(exist_ok=True)
    (stack / file).write_text(text)
    (stack / "tests/broken.py").write_text("def (")
    report = doctor.examine(stack)
    assert report["warnings"][:-1] == before["warnings"]
    assert report["warnings"][-1].startswith("5 warnings are only about test files")
    assert [file in told for told in report["test_warnings"]] == [False, True, True, True, True]
    assert report["verdict"] == before["verdict"]


def test_what_the_stack_needs_may_be_missing_here(stack: Path) -> None:
    code = "import sys; sys.modules['fastapi'] = None; from peercore import cli; "
    code += "sys.exit(cli.main(['doctor', '.', '--verbose']))"
    ended = subprocess.run([sys.executable, "-c", code], cwd=stack, capture_output=True, text=True, check=False)
    assert (ended.returncode, ended.stderr) == (0, "")
    assert "rate_limiter is compatible" in ended.stdout


def test_what_is_replaced_on_request_is_no_failure(stack: Path) -> None:
    text = "from peer_service import *\nfrom peer_service import MessageQueue, PeerService\n"
    text += "class Own(PeerService):\n  def f(self): self._retry_loop\n"
    (stack / "more.py").write_text(text)
    assert fits(stack)["message_queue"].missing == []
    (stack / "more.py").write_text(text.replace("(PeerService)", "(MessageQueue)"))
    report = doctor.examine(stack)
    assert report["ok"]
    (warning,) = [text for text in report["warnings"] if text.startswith("the optional message_queue replacement")]
    assert warning.endswith("is not compatible: peercore's module has no _retry_loop (more.py:4)")


@pytest.mark.parametrize(
    ("text", "missing"),
    [
        ("from services.rate_limiter import RateLimitConfig, Sliding\n", "Sliding (more.py:1)"),
        ("import rate_limiter\nrate_limiter.sliding()\n", "sliding (more.py:2)"),
        ("import services.rate_limiter as r\n\nr.a.b\n", "a (more.py:3)"),
        (
            "from services import rate_limiter\nx = rate_limiter.get_endpoint_rate_limiter()\nx._kept\n",
            "_kept (more.py:3)",
        ),
        (
            "from rate_limiter import RateLimitConfig as T\nclass Mine(T):\n  def f(self): return self._kept\n",
            "_kept (more.py:3)",
        ),
    ],
    ids=["from", "bare", "renamed", "private", "inherited"],
)
def test_what_is_missing_is_named_with_its_place(stack: Path, text: str, missing: str) -> None:
    extend_limiter(stack)
    (stack / "more.py").write_text(text)
    assert list(map(str, fits(stack)["rate_limiter"].missing)) == [missing]
    report = doctor.examine(stack)
    assert not report["ok"]
    assert [check["detail"] for check in report["checks"] if not check["ok"]] == [f"peercore's module has no {missing}"]
    assert report["verdict"] == "FAILED: rate_limiter is not compatible."


def test_a_name_that_the_stacks_own_module_lacks_too_is_a_warning(stack: Path) -> None:
    (stack / "services/chunked_transfer.py").write_text("class ChunkManager:\n  def f(self):\n    ChunkStore = 1\n")
    (stack / "more.py").write_text("from services.chunked_transfer import ChunkManager, ChunkStore\n")
    report = doctor.examine(stack)
    assert report["verdict"] == "the application is compatible; review the warnings before you migrate."
    assert (
        "neither the application's own chunked_transfer nor peercore's has ChunkStore (more.py:1)" in report["warnings"]
    )
    (stack / "services/chunked_transfer.py").write_text("from elsewhere import *\n")
    assert (
        doctor.examine(stack)["verdict"]
        == "no incompatibilities found, but some code could not be checked; see 1 of the warnings."
    )
    (stack / "services/chunked_transfer.py").unlink()
    assert doctor.examine(stack)["verdict"] == "FAILED: chunked_transfer is not compatible."


@pytest.mark.parametrize(("owner", "name"), [("WebSocketClient", "state"), ("WSMessage", "payload")])
def test_a_property_may_be_an_attribute_of_the_native_objects(stack: Path, owner: str, name: str) -> None:
    source = f"class {owner}:\n  @property\n  def {name}(self): ...\n  def added(self): ...\n"
    (stack / "services/websocket_transport.py").write_text(source)
    (stack / "more.py").write_text(f"def use(it): return it.{name}, it.added()\n")
    (warning,) = [text for text in doctor.examine(stack)["warnings"] if "calls these methods" in text]
    assert warning.endswith(f"lacks them: {owner}.added")


def test_a_failed_check_is_shown_as_what_is_so(stack: Path, capsys: pytest.CaptureFixture[str]) -> None:
    extend_limiter(stack)
    (stack / "more.py").write_text("from rate_limiter import Gone\n")
    doctor.show(doctor.examine(stack, ["tcp://127.0.0.1:1"]))
    shown = capsys.readouterr().out
    assert "rate_limiter is compatible" not in shown
    assert shown.endswith("Verdict: FAILED: cannot connect to tcp://127.0.0.1:1; rate_limiter is not compatible.\n")


LOADER = """import importlib
def load(name, *names):
    try:
        module = importlib.import_module(f"services.{name}")
    except ImportError:
        module = __import__(name, fromlist=names)
    return [getattr(module, each) for each in names] if names else module
def module_of(name, package="services"):
    return importlib.import_module("." + name, package)
"""


@pytest.mark.parametrize(
    "text",
    [
        "m = __import__('rate_limiter', fromlist=['dummy']); m.Gone",
        "__import__('services.rate_limiter').rate_limiter.Gone",
        "__import__('services', fromlist=['rate_limiter']).rate_limiter.Gone",
        "from importlib import import_module as get; getattr(get('services.rate_limiter'), 'Gone')",
        "import sys; sys.modules['rate_limiter'].Gone",
        "NAME = 'rate_' + 'limiter'\ndef f(): return __import__(NAME).Gone",
        "for name, a in [('registry', 'get_registry'), ('rate_limiter', 'Gone')]: getattr(__import__(name), a)",
        "for name, all in {'rate_limiter': ['Gone']}.items(): [getattr(__import__(name), a) for a in all]",
        "found = {name: __import__(name) for name in ('registry', 'rate_limiter')}; found['rate_limiter'].Gone",
        LOADER + "module_of('os'), load('registry', 'get_registry'), load('rate_limiter', 'RateLimitConfig', 'Gone')",
        LOADER + "load('os')\ndef late(): return module_of('rate_limiter').Gone",
        "def init():\n global m\n m = __import__('rate_limiter')\ndef f(): m.Gone",
        "import rate_limiter\nclass A:\n rate_limiter: int\n def f(self): rate_limiter.Gone",
        "from loader import module_of; module_of(name='rate_limiter').Gone",
        "class A:\n def _get(self, n): return __import__(n)\n def f(self): self._get('rate_limiter').Gone",
    ],
)
def test_dynamic_imports_are_followed(stack: Path, text: str) -> None:
    extend_limiter(stack)
    (stack / "loader.py").write_text(LOADER)
    (stack / "more.py").write_text(text)
    found, warnings = usage.examine(stack, catalog.modules_in(str(stack / "services")))
    missing = [(name, str(use)) for name, fit in found.items() for use in fit.missing]
    assert missing == [("rate_limiter", f"Gone (more.py:{len(text.splitlines())})")]
    assert not any("more.py" in warning for warning in warnings)


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        ("import sys; __import__(sys.argv[1])", "cannot determine which module"),
        ("def load(name): return __import__('services.' + name)", "cannot determine which module"),
        ("from loader import load; load(input())", "cannot determine which module"),
        ("name = 'os'\nif input(): name = 'registry'\n__import__(name)", "cannot determine which module"),
        ("import rate_limiter; getattr(rate_limiter, input())", "cannot determine which module"),
        ("import runpy; runpy.run_path('services/registry.py')", "this import bypasses peercore"),
        ("import rate_limiter\nclass A:\n def _kept(self): ...\ndef f(x): x._kept", "cannot determine whether"),
        ("import rate_limiter, asyncio\nasyncio.Lock()._kept", "cannot determine whether"),
        ("from rate_limiter import *", "cannot determine which module"),
    ],
)
def test_what_cannot_be_resolved_is_a_warning_with_its_place(stack: Path, text: str, warning: str) -> None:
    extend_limiter(stack)
    (stack / "loader.py").write_text(LOADER)
    (stack / "more.py").write_text(text)
    found, warnings = usage.examine(stack, catalog.modules_in(str(stack / "services")))
    assert found["rate_limiter"].missing == []
    (told,) = [each for each in warnings if f"more.py:{len(text.splitlines())}" in each]
    assert told.startswith(warning)


@pytest.mark.parametrize(
    "text",
    [
        "import rate_limiter\nclass A:\n def __init__(self): self._kept = 1\nclass B:\n def f(self):\n"
        "  self.a = A()\n def g(self): self.a._kept",
        "import registry\ndef f(registry): registry.anything",
        "import registry\nlambda registry: registry.anything\nwith open() as registry: registry.read()",
        "import registry\nregistry = registry.get_registry()\nregistry.list_all()",
        "import rate_limiter, registry\nregistry.get_registry()._kept",
        "import rate_limiter\nrate_limiter.get_rate_limiter()._kept = 2",
        "import rate_limiter\nclass A(rate_limiter.TokenBucketRateLimiter):\n def f(self): self._kept = 2",
        "try:\n from rate_limiter import NeverThere\nexcept ImportError:\n NeverThere = None",
        "import rate_limiter\ngetattr(rate_limiter, 'NeverThere', None)",
        "import importlib\nimportlib.import_module(f'plugins.{input()}').anything",
        "import entry_validator\nentry_validator.anything",
    ],
)
def test_what_only_looks_like_a_use_raises_no_alarm(stack: Path, text: str) -> None:
    extend_limiter(stack)
    (stack / "tools").mkdir()
    (stack / "tools/entry_validator.py").touch()
    (stack / "tools/more.py").write_text(text)
    found, warnings = usage.examine(stack, catalog.modules_in(str(stack / "services")))
    assert [use for fit in found.values() for use in fit.missing] == []
    assert not any("more.py" in warning for warning in warnings)


def test_a_guarded_import_of_what_only_v1_2_has_is_missing(stack: Path) -> None:
    extend_limiter(stack)
    (stack / "more.py").write_text("try:\n from rate_limiter import Extended\nexcept ImportError:\n pass")
    assert list(map(str, fits(stack)["rate_limiter"].missing)) == ["Extended (more.py:2)"]


def test_sources_are_read_as_python_reads_them_or_named(stack: Path) -> None:
    extend_limiter(stack)
    text = "from rate_limiter import Gone  # é\r\npattern = '\\d'\r\n"
    (stack / "bom.py").write_bytes(text.encode("utf-8-sig"))
    (stack / "declared.py").write_bytes(f"# coding: cp1252\n{text}".encode("cp1252"))
    (stack / "undeclared.py").write_bytes("name = 'é'".encode("cp1252"))
    (stack / "wide.py").write_bytes(text.encode("utf-16"))
    (stack / "gone.py").symlink_to("nowhere")
    (stack / "services/registry.py").write_text("def (")
    (stack / "pyvenv.cfg").touch()  # after `python -m venv .`
    found, warnings = usage.examine(stack, catalog.modules_in(str(stack / "services")))
    assert [use.file for use in found["rate_limiter"].missing] == ["bom.py", "declared.py"]
    unread = [each.split()[0] for each in warnings if usage.NOT_READ in each]
    assert unread == ["gone.py", "undeclared.py", "wide.py", "services/registry.py"]


def test_relative_imports_count_inside_the_package_only(stack: Path) -> None:
    extend_limiter(stack)
    for folder in (stack / "services", stack):
        (folder / "near.py").write_text("from .rate_limiter import Nothing\nfrom . import rate_limiter\n")
    assert [use.file for use in fits(stack)["rate_limiter"].missing] == ["services/near.py"]


def test_a_path_with_a_step_back_names_the_same_stack(stack: Path) -> None:
    extend_limiter(stack)
    (stack / "services/near.py").write_text("from .rate_limiter import Nothing\n")
    for path in (stack, stack / "services/.."):
        assert [check["name"] for check in doctor.examine(path)["checks"] if not check["ok"]] == ["rate_limiter fits"]


def test_environments_and_broken_files(stack: Path) -> None:
    (stack / "venv").mkdir()
    (stack / "venv/pyvenv.cfg").touch()
    (stack / "venv/other.py").write_text("from services.rate_limiter import Nothing\n")
    (stack / "broken.py").write_text("def (\n")
    report = doctor.examine(stack)
    assert report["ok"]
    assert [text for text in report["warnings"] if text.startswith("broken.py was not analyzed")]


def test_what_works_in_another_way_is_a_hint(stack: Path) -> None:
    (stack / "more.py").write_text(
        "from unittest.mock import patch\n"
        "from services.rate_limiter import get_rate_limiter\n"
        "import connection_pool\n"
        "headers = {'Retry-After': str(info['retry_after'])}\n"
        "patch('connection_pool.time.time'), patch('aiohttp.ClientSession.request'), patch('more.aiohttp')\n"
        "monkeypatch.setattr('services.rate_limiter.time.time', clock), patch('services.rate_limiter.logger')\n"
        "message.created_at\n"
    )
    (stack / "mine.py").write_text("retry_after = order['retry_after'], order.created_at, patch('time.time')\n")
    (stack / "tool.py").write_text("from agent import run\npatch('services.connection_pool.aiohttp.X')\n")
    (stack / "times.py").write_text("import persistent_offline_queue\nprint(message.expires_at > '2026')\n")
    report = doctor.examine(stack)
    assert report["ok"]
    hints = {text.partition(":")[0]: text.rpartition(" (")[2] for text in report["warnings"] if "migration.md" in text}
    assert hints == {
        "retry_after is a float (an int in v1.2)": "more.py:4, services/api_server.py:50)",
        "this patch fails or has no effect with peercore": "more.py:5, more.py:6, tool.py:2)",
        "created_at and expires_at are datetimes (strings in v1.2)": "times.py:2)",
    }


@pytest.mark.parametrize(
    ("file", "text", "is_told"),
    [
        ("main.py", "from agents.services.rate_limiter import RateLimitConfig", True),
        ("main.py", "from agents.services import rate_limiter", True),
        ("main.py", "import agents.services.registry", True),
        ("agents/main.py", "from .services import rate_limiter", True),
        ("agents/services/more.py", "from . import registry", True),
        ("main.py", "from agents.services import peer_service", False),
        ("main.py", "from services import rate_limiter", False),
        ("main.py", "from other.registry import x", False),
        ("agents/main.py", "from .......services import rate_limiter", False),
    ],
)
def test_services_in_a_package_of_another_name_are_told_of(stack: Path, file: str, text: str, is_told: bool) -> None:
    (stack / "agents").mkdir()
    (stack / "services").rename(stack / "agents/services")
    for each in (stack / "agents").rglob("*.py"):
        each.write_text("")
    (stack / "agents/__init__.py").touch()
    (stack / "run_agent.py").unlink()
    (stack / file).write_text(text)
    report = doctor.examine(stack)
    assert report["ok"]
    told = [warning for warning in report["warnings"] if "this import bypasses peercore" in warning]
    assert [warning.endswith(f"#other-names ({file}:1)") for warning in told] == [True] * is_told
    for name in catalog.SERVICES:
        (stack / f"agents/services/{name}.py").write_text(f"from peercore.services import {name}")
    assert not any("this import bypasses peercore" in warning for warning in doctor.examine(stack)["warnings"])


@pytest.mark.parametrize("has_source", [True, False])
def test_overrides_that_peercore_never_calls_are_warned_of(stack: Path, has_source: bool) -> None:
    own = stack / "services/message_router.py"
    own.write_text((BASELINE / "message_router.py").read_text() if has_source else "")
    (stack / "base.py").write_text(
        "from services import message_router\n"
        "class Nearby:\n"
        "    async def _route_anycast(self): ...\n"
        "class Base(Nearby, message_router.MessageRouter):\n"
        "    async def _route_direct(self): ...\n"
        "    async def _route_by_region(self): ...\n"
        "class Unrelated:\n"
        "    async def _route_broadcast(self): ...\n"
    )
    (stack / "shop.py").write_text("from base import Base as B\nclass Shop(B):\n    def _route_multicast(self): ...\n")
    report = doctor.examine(stack)
    assert report["ok"]
    (warning,) = (text for text in report["warnings"] if "never calls" in text)
    assert warning.endswith(": _route_direct (base.py:5), _route_anycast (base.py:3), _route_multicast (shop.py:3)")


def test_relative_imports_among_the_services_need_no_warning(stack: Path) -> None:
    (stack / "services/more.py").write_text("from . import registry\nfrom .rate_limiter import RateLimitConfig\n")
    assert not any("other-names" in told for told in doctor.examine(stack)["warnings"])


def test_a_private_attribute_of_a_class_that_both_modules_lack_is_no_failure(stack: Path) -> None:
    (stack / "services/chunked_transfer.py").write_text("class Helper:\n    _parts = 1\n")
    (stack / "user.py").write_text("from services.chunked_transfer import Absent\nAbsent()._parts\n")
    assert fits(stack)["chunked_transfer"].missing == []


def test_code_that_no_import_runs_is_no_failure(stack: Path) -> None:
    with (stack / "services/rate_limiter.py").open("a") as file:
        file.write("\nclass Extra: ...\nif __name__ == '__main__':\n    demo = 1\n")
    user = "if TYPE_CHECKING:\n    from services.rate_limiter import Extra\n"
    (stack / "user.py").write_text(user + "from services.rate_limiter import demo\n")
    fit = fits(stack)["rate_limiter"]
    assert (fit.missing, [use.name for use in fit.nowhere]) == ([], ["demo"])
    (stack / "user.py").write_text(user + "else:\n    from services.rate_limiter import Extra\n")
    assert [use.line for use in fits(stack)["rate_limiter"].missing] == [4]


def test_a_method_that_the_stack_has_added_to_a_service_and_calls_is_named(stack: Path) -> None:
    with (stack / "services/rate_limiter.py").open("a") as file:
        file.write("\nclass TokenBucketRateLimiter:\n    def extra(self): ...\n    def unused(self): ...\n")
    (stack / "user.py").write_text("def use(limiter):\n    limiter.extra()\n")
    report = doctor.examine(stack)
    assert any(told.endswith("lacks them: TokenBucketRateLimiter.extra") for told in report["warnings"])
    assert "the application is compatible" not in report["verdict"]


def test_lazy_imports_and_the_newest_syntax_are_read(stack: Path) -> None:
    (stack / "modern.py").write_text(
        "lazy from services import rate_limiter\n"
        "merged = {**rate_limiter.first for _ in range(2)}\n"
        "joined = [*rate_limiter.second for _ in range(2)]\n"
        "text = t'{rate_limiter.third}'\n"
    )
    assert {use.name for use in fits(stack)["rate_limiter"].nowhere} >= {"first", "second", "third"}
