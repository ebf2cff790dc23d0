"""Runs an application of docs/examples in real processes, with a hub, and with clients that keep coming."""

import http.client
import itertools
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from waiting import SAFETY_S

from benchmarks.servers import Server, free_port

EXAMPLES = Path(__file__).parents[3] / "docs/examples"
LOOPBACK = "tcp://127.0.0.1:0"


class Program(Server):
    """Python in its own copy of the application. It has started once its log shows `ready` `count` more times."""

    def __init__(self, arguments, folder, environment, ready, count):
        self._ready, self._count = ready, count
        super().__init__([sys.executable, *arguments], folder, 0, "", environment=environment, is_ready=self._is_up)
        (folder / "server.log").touch()

    @property
    def log(self):
        return (self.folder / "server.log").read_text(errors="replace")

    def start(self):
        self._expected = self.log.count(self._ready) + self._count
        super().start()

    def _is_up(self):
        return self.log.count(self._ready) >= self._expected

    def workers(self):
        """Return the process ids of the running workers of gunicorn or uvicorn."""
        started = re.findall(r"(?:Booting worker with pid: |Started server process \[)(\d+)", self.log)
        return {int(each) for each in started if Path("/proc", each).exists()}

    def processes(self):
        return {process.pid, *self.workers()} if (process := self._process) else set()


class Deployment(ExitStack):
    def __init__(self, application, folder, **environment):
        super().__init__()
        self._source, self._folder, self._environment = EXAMPLES / application, folder, environment
        self._clients, self._programs, self.port = [], [], free_port()
        self.max_threads = self.max_files = 0

    def start_hub(self):
        up = f"-m peercore mesh up --create --name hub --hub --listen tcp://127.0.0.1:{free_port()} --home".split()
        hub = self.start("hub", *up, self._folder / "hub/state", ready='"addresses"')
        self._environment["PEERCORE_TICKET"] = self.invite("--uses", "unlimited", "--ttl", "inf")
        return hub

    def invite(self, *arguments):
        return self.run("-m", "peercore", "mesh", "invite", "--home", self._folder / "hub/state", *arguments).strip()

    def run(self, *arguments):
        environment = os.environ | self._environment
        return subprocess.check_output([sys.executable, *arguments], cwd=self._source, env=environment, text=True)

    def start(self, name, *arguments, ready="is ready", count=1, **environment):
        folder = shutil.copytree(self._source, self._folder / name)
        self._programs.append(program := Program(arguments, folder, self._environment | environment, ready, count))
        self.callback(lambda: print(f"---- the log of {name}\n{program.log[-20_000:]}"))  # shown after a failure
        return self.enter_context(program)

    @property
    def logs(self):
        return "".join(each.log for each in self._programs)

    def stop(self, server, number=signal.SIGTERM):
        os.kill(server.process_id, number)
        self.until_stopped(server)

    def until_stopped(self, server):
        ended = self.until(lambda: os.waitid(os.P_PID, server.process_id, os.WEXITED | os.WNOHANG | os.WNOWAIT))
        server.kill()
        assert ended.si_status == 0

    def reload(self, web):
        old = web.workers()
        os.kill(web.process_id, signal.SIGHUP)
        self.until(lambda: old.isdisjoint(web.workers()))

    @contextmanager
    def without(self, server, number=signal.SIGTERM):
        self.stop(server, number)
        yield
        server.start()

    @contextmanager
    def request(self, path, body=None, headers=None):
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=SAFETY_S)) as connection:

            def send():
                connection.request("GET" if body is None else "POST", path, body, headers or {})
                return connection.getresponse()

            try:
                response = send()
            except ConnectionResetError, BrokenPipeError:  # a worker that stops closes connections it has not read
                connection.close()
                response = send()
            with response:
                yield response

    @contextmanager
    def repeating(self, *functions):
        """Call each function over and over on its own thread, each time with a new number."""
        is_over, numbers = threading.Event(), itertools.count(1)

        def repeat(function):
            while not is_over.wait(0.2):
                function(next(numbers))

        with ThreadPoolExecutor(len(functions)) as threads:
            self._clients = [threads.submit(repeat, each) for each in functions]
            try:
                yield
            finally:
                is_over.set()
        self._check_clients()

    def until(self, condition):
        give_up = time.monotonic() + SAFETY_S
        while not (result := condition()):
            self._check_clients()
            assert time.monotonic() < give_up, "it never came about"
            time.sleep(0.2)
        return result

    def until_grown(self, items, by=5):
        goal = len(items) + by
        self.until(lambda: len(items) >= goal)

    def _check_clients(self):
        for client in self._clients:
            if client.done():
                client.result()

    def measure(self, _):
        """Note the highest numbers of threads, and of open files and sockets, that any process has had."""
        for process in [each for program in self._programs for each in program.processes()]:
            with suppress(OSError):  # it has ended
                self.max_threads = max(self.max_threads, len(os.listdir(f"/proc/{process}/task")))
                self.max_files = max(self.max_files, len(os.listdir(f"/proc/{process}/fd")))
