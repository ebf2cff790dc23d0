"""Imports are silent in any order, and workers and old pickles work."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import textwrap
from pathlib import Path
from typing import Any

import pytest
from baseline_modules import FOLDER as BASELINE_FOLDER
from service_catalog import SERVICES
from service_forms import Service

pytestmark = pytest.mark.integration

TIMEOUT_S = 120  # a safety net

WATCH = """
    import json, logging, os, sys, threading
    before = set(os.listdir("/proc/self/fd")), threading.active_count()
    lastly = logging.lastResort, logging.raiseExceptions, logging.root.level, list(logging.root.handlers)
"""
REPORT = """
    changed = {
        "files": sorted({os.readlink(f"/proc/self/fd/{fd}") for fd in set(os.listdir("/proc/self/fd")) - before[0]
                         if os.path.exists(f"/proc/self/fd/{fd}")}),
        "threads": threading.active_count() - before[1],
        "logging": lastly != (logging.lastResort, logging.raiseExceptions, logging.root.level, logging.root.handlers),
        "logger": [h.__class__.__name__ for h in logging.getLogger("services").handlers],
    }
    print(json.dumps(changed))
"""
WATCH_AGAIN = "before = set(os.listdir('/proc/self/fd')), threading.active_count()"
NOTHING = {"files": [], "threads": 0, "logging": False, "logger": []}

IMPORTS = {
    "direct": "import peercore.services.{name}",
    "package first": "import peercore; import peercore.services.{name}",
    "core first": "import peercore._core; import peercore.services.{name}",
    "parts first": "import peercore.ratelimit.limiter, peercore.queue.retry_queue; import peercore.services.{name}",
    "installed, qualified": "import peercore; {install}; import services.{v1_2_name}",
    "installed, bare": "import peercore; {install}; import {v1_2_name}",
    "installed, both": "import peercore; {install}; import {v1_2_name}, services.{v1_2_name}",
    "baseline": "sys.path.insert(0, {folder!r}); import {name}",
}

PACKAGES = {"aiohttp": "aiohttp", "fastapi": "fastapi.dependencies.utils, starlette.middleware.base"}

# What other services import.
NEIGHBOURS = ("registry", "distributed_registry", "connection_pool_records", "connection_pool_websockets")


@pytest.fixture
def path(service: Service, tmp_path: Path) -> list[str]:
    """Import path of a v1.2 stack, where there has to be one: for names inside a module that stays v1.2's."""
    return stack_of(service, tmp_path / "stack") if service.home else []


def stack_of(service: Service, root: Path) -> list[str]:
    """Make a workspace that has the service; return its import path."""
    folder = root / "services"
    folder.mkdir(parents=True)
    (folder / "__init__.py").write_text("")
    for neighbour in NEIGHBOURS:
        shutil.copy(BASELINE_FOLDER / f"{neighbour}.py", folder)
    shutil.copy(BASELINE_FOLDER / f"{service.name}.py", folder / f"{service.v1_2_name}.py")
    return [str(root), str(folder)]


@pytest.fixture(params=SERVICES, ids=lambda service: service.name)
def service(request: pytest.FixtureRequest) -> Service:
    return request.param


NO_LEAK_CHECK = {"ASAN_OPTIONS": "detect_leaks=0"}  # for processes that load FastAPI, whose compiled parts leak


def run(*arguments: Any, cwd: Path | None = None, environ: dict[str, str] | None = None) -> str:
    """Run Python with every warning an error; expect success and silence on stderr; return what it printed."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PEERCORE_")}
    done = subprocess.run(
        [sys.executable, "-W", "error", *map(str, arguments)],
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
        cwd=cwd,
        env=environment | {"PYTHONDONTWRITEBYTECODE": "1"} | (environ or {}),
    )
    assert (done.returncode, done.stderr) == (0, ""), done.stdout + done.stderr
    return done.stdout


def code(*parts: str) -> str:
    return "\n".join(textwrap.dedent(part).strip("\n") for part in parts)


@pytest.mark.sampled
@pytest.mark.parametrize(
    "how", [how if how == "installed, both" else pytest.param(how, marks=pytest.mark.slow) for how in IMPORTS]
)
def test_importing_is_silent_and_starts_nothing(service: Service, how: str, path: list[str]) -> None:
    names = {"name": service.name, "v1_2_name": service.v1_2_name, "install": service.install}
    line = f"sys.path[:0] = {path!r}; {IMPORTS[how].format(**names, folder=str(BASELINE_FOLDER))}"
    if how == "baseline":  # FastAPI and aiohttp, which some of v1.2 imports, are not on trial
        source = (BASELINE_FOLDER / f"{service.name}.py").read_text()
        line = "\n".join([*(f"import {PACKAGES[name]}" for name in PACKAGES if name in source), WATCH_AGAIN, line])
    environ = NO_LEAK_CHECK if how == "baseline" else None
    assert json.loads(run("-c", code(WATCH, line, REPORT), environ=environ)) == NOTHING


@pytest.mark.slow
def test_both_names_give_the_same_in_either_order(service: Service, path: list[str]) -> None:
    name, class_ = service.v1_2_name, service.classes[0].name
    for first, second in ((f"services.{name}", name), (name, f"services.{name}")):
        printed = run(
            "-c",
            code(
                f"""
                import importlib, peercore, sys
                sys.path[:0] = {path!r}
                {service.install}
                first, second = importlib.import_module({first!r}), importlib.import_module({second!r})
                print(first is second, first.{class_} is second.{class_}, first.{class_}.__module__)
                """
            ),
        )
        assert printed == f"{not service.home} True peercore.services.{service.name}\n"


@pytest.mark.sampled
@pytest.mark.parametrize(
    "method", ["fork", *(pytest.param(each, marks=pytest.mark.slow) for each in ("spawn", "forkserver"))]
)
def test_workers(service: Service, method: str, path: list[str], tmp_path: Path) -> None:
    class_, arguments = service.classes[0].name, ", ".join(map(repr, service.classes[0].arguments))
    script = tmp_path / "main.py"
    script.write_text(
        code(
            f"""
            import asyncio, multiprocessing, sys
            sys.path[:0] = {path!r}
            import peercore
            {service.install}
            import services.{service.v1_2_name} as module

            def work(number):
                import {service.v1_2_name} as bare
                assert bare.{class_} is module.{class_}
                return repr({service.sample})

            if __name__ == "__main__":
                instance = module.{class_}({arguments})
                expected = repr({service.sample})
                with multiprocessing.get_context({method!r}).Pool(2) as pool:
                    print(set(pool.map(work, range(4))) == {{expected}})
                    pool.close()
                    pool.join()
            """
        )
    )
    assert run(script, cwd=tmp_path) == "True\n"


def test_pickles_written_by_a_v1_2_process_load_after_install(service: Service, tmp_path: Path) -> None:
    path = stack_of(service, tmp_path / "workspace")
    made = ", ".join(f"module.{each.name}({each.plain})" for each in service.dataclasses)
    written = tmp_path / "v1_2.pickle"
    names = [f"services.{service.v1_2_name}", service.v1_2_name]
    run(
        "-c",
        code(
            f"""
            import datetime, importlib, pathlib, pickle, sys
            sys.path[:0] = {path!r}
            pickles = []
            for name in {names!r}:
                module = importlib.import_module(name)
                made = [{made}]
                for each in made:
                    each.extra = "kept"
                    assert type(each).__module__ == name
                pickles.append(pickle.dumps(made))
            pathlib.Path({str(written)!r}).write_bytes(pickle.dumps(pickles))
            """
        ),
        environ=NO_LEAK_CHECK,
    )
    printed = run(
        "-c",
        code(
            f"""
            import json, pathlib, pickle, peercore, sys
            sys.path[:0] = {path if service.home else []!r}
            {service.install}
            pickles = pickle.loads(pathlib.Path({str(written)!r}).read_bytes())
            loaded = [each for text in pickles for each in pickle.loads(text)]
            print(json.dumps([[type(each).__module__, type(each).__name__, each.extra] for each in loaded]))
            """
        ),
    )
    found = [[f"peercore.services.{service.name}", each.name, "kept"] for each in service.dataclasses]
    assert json.loads(printed) == found * 2
