"""The overlay in child processes, and what `run` puts into the environment for them."""

import contextlib
import json
import os
import re
import signal
import socket
import sqlite3
import subprocess
import sys
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from stack_process import TIMEOUT_S, copy_stack, python

from benchmarks.servers import free_port
from peercore.overlay import children

pytestmark = pytest.mark.integration


@pytest.fixture
def stack(tmp_path):
    return copy_stack(tmp_path)


def test_the_stack_alone_uses_its_own_modules(stack):
    (report,) = json.loads(python(stack / "run_agent.py").stdout)
    assert report["bare"] == str(stack / "services" / "rate_limiter.py")
    assert report["one_module"] is False
    assert [message["number"] for message in report["arrived"]] == [0, 1]


@pytest.mark.parametrize("method", [None, "fork", "spawn", "forkserver"])
def test_run_reaches_the_program_and_its_children(method, stack):
    done = python("-m", "peercore", "run", stack / "run_agent.py", *filter(None, [method]))
    assert done.returncode == 0, done.stderr
    (report,) = json.loads(done.stdout)
    assert report["one_module"] is report["one_limiter"] is True
    assert "peercore" in report["qualified"]
    assert [message["number"] for message in report["arrived"]] == [0, 1]


def test_no_bare_reaches_children_too(stack):
    done = python("-m", "peercore", "run", "--no-bare", stack / "run_agent.py", "spawn")
    (report,) = json.loads(done.stdout)
    assert report["bare"] == str(stack / "services" / "rate_limiter.py")
    assert "peercore" in report["qualified"]


def test_interpreters_started_by_the_program_are_reached(stack):
    code = "import services.rate_limiter as found; print(found.__name__)"
    outer = f"import subprocess, sys; subprocess.run([sys.executable, '-W', 'error', '-c', {code!r}], check=True)"
    done = python("-m", "peercore", "run", "-c", outer, cwd=stack)
    assert (done.stdout.strip(), done.stderr) == ("peercore.services.rate_limiter", "")


def test_install_in_a_forked_child_works_while_a_thread_of_the_parent_holds_the_lock(stack):
    code = """
        import os, peercore, peercore.overlay, threading
        held, release = threading.Event(), threading.Event()
        def hold():
            with peercore.overlay._lock:
                held.set()
                release.wait()
        thread = threading.Thread(target=hold)
        thread.start()
        held.wait()
        child = os.fork()
        if child == 0:
            peercore.install()
            import services.rate_limiter
            os._exit(0 if services.rate_limiter.__name__ == "peercore.services.rate_limiter" else 1)
        status = os.waitpid(child, 0)[1]
        release.set()
        thread.join()
        assert status == 0
    """
    done = python("-c", "\n".join(line[8:] for line in code.splitlines()), path=[stack])
    assert done.returncode == 0, done.stderr


STARTED = {"PEERCORE_MODULES": "rate_limiter"}
NAME_OF = "import services.rate_limiter as found; print(found.__name__)"


def _started(code, stack, *before, environ=STARTED):
    return python("-c", code, path=[children.STARTUP_FOLDER, *before, stack], environ=environ)


def test_the_variables_alone_switch_a_program_over(stack):
    assert _started(NAME_OF, stack).stdout.strip() == "peercore.services.rate_limiter"
    assert _started(NAME_OF, stack, environ={"PEERCORE_MODULES": "all"}).stdout.startswith("peercore.")
    assert _started(NAME_OF, stack, environ={}).stdout.strip() == "services.rate_limiter"


def test_a_mistyped_service_is_reported_and_the_program_runs_as_before(stack):
    done = _started(NAME_OF, stack, environ={"PEERCORE_MODULES": "rate_limitr"})
    assert done.stdout.strip() == "services.rate_limiter"
    assert "rate_limitr" in done.stderr


def test_the_hidden_sitecustomize_still_runs_and_owns_the_name(stack, tmp_path):
    (tmp_path / "sitecustomize.py").write_text("FOUND = True\n")
    code = f"import sitecustomize, sys; print(sitecustomize.FOUND, {children.STARTUP_FOLDER!r} in sys.path); {NAME_OF}"
    assert _started(code, stack, tmp_path).stdout.split() == ["True", "False", "peercore.services.rate_limiter"]


def test_a_failing_hidden_sitecustomize_does_not_stop_the_overlay(stack, tmp_path):
    (tmp_path / "sitecustomize.py").write_text("import missing_module\n")
    done = _started(NAME_OF, stack, tmp_path)
    assert "missing_module" in done.stderr
    assert "peercore.services.rate_limiter" in done.stdout


def test_an_interpreter_without_peercore_starts_as_ever(stack):
    code = "import sys; sys.modules['peercore'] = None; import sitecustomize; print(sitecustomize.__file__)"
    environ = {**STARTED, "PYTHONPATH": children.STARTUP_FOLDER}
    done = python("-S", "-c", code, environ=environ)
    assert (done.returncode, done.stderr) == (0, "")


def test_choice_reads_the_environment():
    assert children.choice({}) is None
    assert children.choice({"PEERCORE_MODULES": " , "}) is None
    assert children.choice({"PEERCORE_MODULES": "all"}) == ((), True)
    assert children.choice({"PEERCORE_MODULES": "all, message_queue"}) == (("all", "message_queue"), True)
    assert children.choice({"PEERCORE_MODULES": "a, b,", "PEERCORE_BARE": "0"}) == (("a", "b"), False)


def test_export_puts_the_startup_folder_first_and_once():
    environ = {"PYTHONPATH": os.pathsep.join(["/one", "", "/two"])}
    for _ in range(2):
        children.export(("rate_limiter",), False, environ, search_path=["/here"])
    expected = os.pathsep.join([children.STARTUP_FOLDER, "/here", "/one", "", "/two"])
    assert environ == {"PEERCORE_MODULES": "rate_limiter", "PEERCORE_BARE": "0", "PYTHONPATH": expected}
    assert children.choice(environ) == (("rate_limiter",), False)


def test_export_without_names_means_all():
    environ = {}
    children.export((), True, environ)
    assert children.choice(environ) == ((), True)
    assert environ["PYTHONPATH"] == children.STARTUP_FOLDER


def test_inner_run_has_the_last_word(stack):
    show = "import peercore; print(peercore.installed()['rate_limiter'])"
    inner = ["-m", "peercore", "run", "--no-bare", "-c", show]
    outer = f"import subprocess, sys; subprocess.run([sys.executable, *{inner!r}], check=True)"
    done = python("-m", "peercore", "run", "-c", outer, cwd=stack)
    assert done.stdout.strip() == "('services.rate_limiter',)"


@pytest.mark.slow
def test_uvicorn_workers_serve_through_the_native_limiter(stack):
    port = free_port()
    arguments = ["-m", "uvicorn", "services.api_server:app", "--workers", "2", "--port", str(port)]
    command = [sys.executable, "-m", "peercore", "run", *arguments]
    with subprocess.Popen(command, cwd=stack, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as server:
        try:
            answers = _answers_of_two_workers(server, f"http://127.0.0.1:{port}/")
        finally:
            server.send_signal(signal.SIGTERM)
            output = server.communicate(timeout=TIMEOUT_S)[0]
    assert {"peercore" in limiter for limiter in answers.values()} == {True}, output
    assert len(answers) == 2, output
    assert len(set(re.findall(r"Started server process \[(\d+)\]", output))) == 2


MONITORING = Path(__file__).parents[3] / "docs/advanced/monitoring.md"
SLOW_SERVER = """\
import asyncio, pathlib
from services.api_server import app

@app.post("/slow")
async def slow():
    pathlib.Path("begun").touch()
    await asyncio.sleep(0.5)
    return await app.state.agent.offline.enqueue("agent", "shop", "task", {})
"""


@pytest.mark.parametrize("options", [[], ["--preload"]], ids=["loaded by each", "loaded before the fork"])
@pytest.mark.slow
def test_gunicorn_replaces_a_killed_worker_and_drains_the_others(options, stack):
    (stack / "slow_server.py").write_text(SLOW_SERVER)
    (stack / "log.json").write_text(re.search(r"```json\n(.*?)```", MONITORING.read_text(), re.DOTALL)[1])
    arguments = ["-m", "gunicorn", "slow_server:app", "-k", "uvicorn_worker.UvicornWorker", "--workers", "2", *options]
    arguments += ["--no-control-socket", "--log-config-json", "log.json"]
    with ThreadPoolExecutor() as asking, socket.create_server(("127.0.0.1", 0)) as listener:
        url, fd = f"http://127.0.0.1:{listener.getsockname()[1]}/", listener.fileno()
        command = [sys.executable, "-m", "peercore", "run", *arguments, "--bind", f"fd://{fd}"]
        with (stack / "output").open("w") as output:  # too much for a pipe that nobody reads meanwhile
            server = subprocess.Popen(
                command,
                cwd=stack,
                env={**os.environ, "ASAN_OPTIONS": "detect_leaks=0"},  # FastAPI's compiled parts leak
                pass_fds=[fd],
                stdout=output,
                stderr=subprocess.STDOUT,
            )
        try:
            answers = _answers_of_two_workers(server, url)
            killed = min(answers)
            os.kill(killed, signal.SIGKILL)
            later = _answers_of_two_workers(server, url)
            answer = asking.submit(lambda: json.load(urllib.request.urlopen(f"{url}slow", b"", timeout=TIMEOUT_S)))
            while not (stack / "begun").exists() and not answer.done():
                time.sleep(0.01)
        finally:
            server.send_signal(signal.SIGTERM)
            server.wait(TIMEOUT_S)
    output = (stack / "output").read_text()
    assert {"peercore" in limiter for limiter in [*answers.values(), *later.values()]} == {True}, output
    assert (len(answers), len(later), killed in later) == (2, 2, False), output
    with contextlib.closing(sqlite3.connect(stack / "data" / "agent.db")) as file:
        assert file.execute("SELECT message_id FROM messages").fetchall() == [(answer.result(),)], output
    assert server.returncode == 0, output
    loggers = {json.loads(line)["name"] for line in output.splitlines() if line.startswith("{")}
    assert {"gunicorn.error", "uvicorn.error", "services.connection_pool"} <= loggers, output


def _answers_of_two_workers(server, url):
    """Ask until both workers have answered; return worker -> file of its limiter."""
    answers = {}
    deadline = time.monotonic() + TIMEOUT_S / 4
    while len(answers) < 2 and server.poll() is None and time.monotonic() < deadline:
        with contextlib.suppress(OSError), urllib.request.urlopen(f"{url}health", timeout=5) as response:
            answer = json.load(response)
            answers[answer["worker"]] = answer["limiter"]
        time.sleep(0.05)  # the other one may need the processor to start
    return answers


def test_startup_folder_holds_the_sitecustomize_alone():
    found = {name for name in os.listdir(children.STARTUP_FOLDER) if name != "__pycache__"}
    assert found == {"sitecustomize.py"}
