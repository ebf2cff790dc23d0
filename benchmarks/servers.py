"""Debian's servers on free ports, for benchmarks and tests. Each is a child process with a temporary folder."""

from __future__ import annotations

import os
import secrets
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from urllib.parse import quote

from peercore.bench.child_environment import without_preload

_START_TIMEOUT_S = 120.0
_PORTS = range(10_000, 32_768)  # below Linux's ephemeral ports


class Server:
    """A server's process with its descendants, which can be frozen, killed and started again on the same port."""

    def __init__(
        self,
        command: Sequence[str],
        folder: Path,
        port: int,
        url: str,
        *,
        user: str | None = None,
        environment: Mapping[str, str] | None = None,
        is_ready: Callable[[], bool] | None = None,
    ) -> None:
        self.command, self.folder, self.port, self.url = list(command), folder, port, url
        self._user, self._environment = user, {**without_preload(), **(environment or {})}
        self._is_ready = is_ready or self._accepts
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start it unless it runs, and wait until it serves. Raises RuntimeError with its output."""
        if self._process is not None:
            return
        log = self.folder / "server.log"
        with log.open("ab") as output:
            self._process = subprocess.Popen(
                self.command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                cwd=self.folder,
                env=self._environment,
                user=self._user,
            )
        end = time.monotonic() + _START_TIMEOUT_S
        while not self._is_ready():
            if self._process.poll() is not None or time.monotonic() > end:
                self.kill()
                raise RuntimeError(f"{self.command[0]} did not start:\n{log.read_text(errors='replace')}")
            time.sleep(0.01)

    @property
    def process_id(self) -> int:
        """The process id of the running server."""
        assert self._process is not None
        return self._process.pid

    def cpu_time_ns(self) -> float:
        """Return the CPU time of the server and its descendants, including those that have ended."""
        ticks = 0
        for process_id in _with_descendants(self.process_id):
            with suppress(OSError):
                fields = Path(f"/proc/{process_id}/stat").read_bytes().rpartition(b")")[2].split()
                ticks += sum(map(int, fields[11:15]))  # utime, stime, cutime and cstime
        return ticks * 1e9 / os.sysconf("SC_CLK_TCK")

    def freeze(self) -> None:
        """Make it silent, with its connections open."""
        self._signal(signal.SIGSTOP)

    def thaw(self) -> None:
        """Undo `freeze`."""
        self._signal(signal.SIGCONT)

    def kill(self) -> None:
        """``kill -9``."""
        if self._process is not None:
            self.freeze()  # so that it neither forks nor notices the end of a child
            self._signal(signal.SIGKILL)
            self._process.wait()
            self._process = None

    def __enter__(self) -> Server:
        self.start()
        return self

    def __exit__(self, *exception: object) -> None:
        self.kill()

    def _signal(self, number: signal.Signals) -> None:
        # Not by process group: PostgreSQL's backends each have their own.
        if self._process is not None and self._process.poll() is None:
            for process_id in _with_descendants(self._process.pid):
                with suppress(ProcessLookupError):
                    os.kill(process_id, number)

    def _accepts(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0


def _with_descendants(root: int) -> list[int]:
    children: dict[int, list[int]] = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            children.setdefault(int(stat.read_bytes().rpartition(b")")[2].split()[1]), []).append(int(stat.parent.name))
    found = [root]
    for process_id in found:
        found += children.get(process_id, ())
    return found


def free_port() -> int:
    """Return a loopback port that is free now, and that the system gives to no other socket meanwhile."""
    for _ in range(100):
        with suppress(OSError), socket.create_server(("127.0.0.1", secrets.choice(_PORTS))) as listener:
            return int(listener.getsockname()[1])
    raise OSError(f"found no free loopback port from {_PORTS[0]} to {_PORTS[-1]}")


def reusable_address(scheme: str = "tcp") -> str:
    """Return a loopback address for a listener that is stopped and started again.

    A port that the system chose for port 0 can go to any other socket in between, also that of a parallel test.
    """
    return f"{scheme}://127.0.0.1:{free_port()}"


def program(name: str, *folders: Path) -> str:
    """Return the path of a program, which may be outside an ordinary user's PATH. Raises FileNotFoundError."""
    path = os.pathsep.join([*map(str, folders), os.environ.get("PATH", ""), "/usr/sbin"])
    if (found := shutil.which(name, path=path)) is None:
        raise FileNotFoundError(f"{name} is not installed: run `make deps`")
    return found


@contextmanager
def temporary_folder(user: str | None = None) -> Iterator[Path]:
    """Give a folder for a server, which belongs to `user`."""
    with tempfile.TemporaryDirectory(prefix="peercore-server-", ignore_cleanup_errors=True) as folder:
        if user is not None:
            shutil.chown(folder, user)
        yield Path(folder)


@contextmanager
def redis(*options: str) -> Iterator[Server]:
    """Run Redis without persistence. `options` are its own, such as ``--requirepass``."""
    port = free_port()
    command = [program("redis-server"), "--bind", "127.0.0.1", "--port", str(port), "--save", "", *options]
    url, is_ready = f"redis://127.0.0.1:{port}", partial(redis_responds, port)
    with temporary_folder() as folder, Server(command, folder, port, url, is_ready=is_ready) as server:
        yield server


def redis_responds(port: int) -> bool:
    """Whether Redis or a sentinel has started. It accepts on `port` before its TLS port and its Unix socket listen."""
    with suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=1) as probe:
        probe.sendall(b"PING\r\n")
        return bool(probe.recv(1024))
    return False


@contextmanager
def mosquitto(host: str = "127.0.0.1") -> Iterator[Server]:
    """Run mosquitto for anonymous clients, without Nagle's delay and without a limit at which it drops messages."""
    port = free_port()
    settings = [f"listener {port} {host}", "allow_anonymous true", "set_tcp_nodelay true", "max_queued_messages 0"]
    with temporary_folder() as folder:
        (folder / "mosquitto.conf").write_text("\n".join([*settings, "max_inflight_messages 100", ""]))
        with Server([program("mosquitto"), "-c", "mosquitto.conf"], folder, port, f"mqtt://{host}:{port}") as server:
            yield server


@contextmanager
def coturn(*options: str, host: str = "127.0.0.1", user: str = "user", password: str = "secret") -> Iterator[Server]:
    """Run coturn for STUN and TURN, by UDP and TCP on one port. With ``--cert`` and ``--pkey`` that takes TLS too."""
    port = free_port()
    command = [program("turnserver"), "-n", "--no-cli", "--no-dtls", "--no-rfc5780", "--relay-threads=0"]
    command += ["--log-file=stdout", "--pidfile=pid", "--db=users", f"--listening-ip={host}", f"--relay-ip={host}"]
    command += [f"--listening-port={port}", f"--tls-listening-port={port}", "--allow-loopback-peers"]
    command += ["--lt-cred-mech", "--realm=tests", f"--user={user}:{password}", *options]
    url = f"turn:{quote(user, safe='')}:{quote(password, safe='')}@{host}:{port}"

    def responds() -> bool:
        with socket.socket(type=socket.SOCK_DGRAM) as probe, suppress(OSError):
            socket.create_connection((host, port)).close()
            probe.settimeout(0.1)
            probe.sendto(bytes.fromhex("0001 0000 2112a442") + bytes(12), (host, port))  # a binding request
            return bool(probe.recv(1500))
        return False

    with temporary_folder() as folder, Server(command, folder, port, url, is_ready=responds) as server:
        yield server


@contextmanager
def tinyproxy(*settings: str) -> Iterator[Server]:
    """Run the forward proxy tinyproxy. `settings` are lines of its configuration, such as ``BasicAuth``."""
    port = free_port()
    with temporary_folder() as folder:
        lines = ["Listen 127.0.0.1", f"Port {port}", "LogLevel Warning", *settings, ""]
        (folder / "tinyproxy.conf").write_text("\n".join(lines))
        command = [program("tinyproxy"), "-d", "-c", "tinyproxy.conf"]
        with Server(command, folder, port, f"http://127.0.0.1:{port}") as server:
            yield server


@contextmanager
def squid(*settings: str) -> Iterator[Server]:
    """Run the forward proxy Squid, without a cache. It allows whatever the lines in `settings` do not deny."""
    user, port = "proxy" if os.geteuid() == 0 else None, free_port()  # it would leave root for this user anyway
    lines = [f"http_port 127.0.0.1:{port}", "cache deny all", "visible_hostname squid", "pinger_enable off"]
    lines += ["dns_nameservers 127.0.0.1", "pid_filename none", "access_log none", "cache_log /dev/null"]
    lines += ["netdb_filename none", "max_filedescriptors 1024", *settings, "http_access allow all", ""]
    with temporary_folder(user) as folder:
        (folder / "squid.conf").write_text("\n".join(lines))
        # The name keeps its shared memory apart from that of other instances.
        command = [program("squid"), "-N", "-d", "1", "-n", f"peercore{port}", "-f", str(folder / "squid.conf")]
        try:
            with Server(command, folder, port, f"http://127.0.0.1:{port}", user=user) as server:
                yield server
        finally:
            for segment in Path("/dev/shm").glob(f"peercore{port}-*"):  # a kill leaves them
                segment.unlink()


@contextmanager
def nats(*options: str) -> Iterator[Server]:
    """Run nats-server. `options` are its own."""
    port = free_port()
    command = [program("nats-server"), "--addr", "127.0.0.1", "--port", str(port), *options]
    with temporary_folder() as folder, Server(command, folder, port, f"nats://127.0.0.1:{port}") as server:
        yield server


@contextmanager
def rabbitmq(*settings: str) -> Iterator[Server]:
    """Run RabbitMQ, which takes seconds. `settings` are lines of its ``rabbitmq.conf``."""
    port, mapper_port = free_port(), free_port()
    # Without a port mapper of ours it would start one as a daemon, which nobody ends.
    mapper = [program("epmd"), "-address", "127.0.0.1", "-port", str(mapper_port)]
    command = [program("rabbitmq-server", Path("/usr/lib/rabbitmq/bin"))]  # the one in /usr/sbin changes the user
    with temporary_folder() as folder, Server(mapper, folder, mapper_port, ""):
        (folder / "rabbitmq.conf").write_text("\n".join([f"listeners.tcp.1 = 127.0.0.1:{port}", *settings, ""]))
        files = {"CONFIG_FILE": "rabbitmq.conf", "CONF_ENV_FILE": "none", "ENABLED_PLUGINS_FILE": "plugins"}
        files |= {"ADVANCED_CONFIG_FILE": "advanced.config", "MNESIA_BASE": "data", "LOG_BASE": "log"}
        environment = {f"RABBITMQ_{name}": str(folder / file) for name, file in files.items()} | {
            "HOME": str(folder),
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": str(mapper_port),
            "ERL_FLAGS": "+S 1 +sbwt none -start_epmd false -kernel inet_dist_use_interface {127,0,0,1}",
            "RABBITMQ_DIST_PORT": str(free_port()),
            "RABBITMQ_NODENAME": "rabbit@localhost",
            "RABBITMQ_SCHEDULER_BIND_TYPE": "u",
        }
        with Server(command, folder, port, f"amqp://127.0.0.1:{port}", environment=environment) as server:
            yield server


@contextmanager
def postgres(*options: str, password: str = "") -> Iterator[Server]:
    """Run PostgreSQL with an empty database. `options` are its own, such as ``--synchronous_commit=off``."""
    folders = sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True)
    user, port = "postgres" if os.geteuid() == 0 else None, free_port()  # it refuses to run as root
    with temporary_folder(user) as folder:
        (folder / "password").write_text(password or "unused")
        create = [program("initdb", *folders), "--pgdata=data", "--username=postgres", "--pwfile=password", "--no-sync"]
        create += ["--encoding=UTF8", "--locale=C", f"--auth={'scram-sha-256' if password else 'trust'}"]
        subprocess.run(create, cwd=folder, env=without_preload(), user=user, check=True, stdout=subprocess.DEVNULL)
        command = [program("postgres", *folders), "-D", "data", "-h", "127.0.0.1", "-p", str(port), "-k", ""]
        command += ["--dynamic_shared_memory_type=mmap", *options]  # in its folder: a kill leaves none in /dev/shm
        probe = [program("pg_isready", *folders), "--quiet", "--host=127.0.0.1", f"--port={port}", "--user=postgres"]

        def is_ready() -> bool:
            if subprocess.run(probe, env=without_preload(), check=False).returncode != 0:
                return False
            # Marked for removal, its System V segment ends with its processes, however they end.
            _, segment = (folder / "data/postmaster.pid").read_text().splitlines()[6].split()
            subprocess.run([program("ipcrm"), "--shmem-id", segment], env=without_preload(), check=True)
            return True

        url = f"postgresql://postgres{password and ':'}{password}@127.0.0.1:{port}/postgres"
        with Server(command, folder, port, url, user=user, is_ready=is_ready) as server:
            yield server
