"""Runs nginx as the HTTP server for the connection pool's benchmarks and tests.

It runs as a child process with all of its files in one directory, so it needs no privileges or system configuration.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from peercore.bench.child_environment import without_preload
from peercore.bench.http_bodies import BODIES, JSON, POSTED_JSON, SINK

_STOP_S = 10.0
_FOLDERS = ("/usr/sbin", "/usr/local/sbin")

_CONFIG = """
daemon off;
worker_processes 1;
{user}
pid {folder}/nginx.pid;
error_log stderr warn;
worker_rlimit_nofile 4096;
events {{ worker_connections 2048; }}
http {{
  access_log off;
  default_type application/octet-stream;
  client_body_temp_path {folder}/body;
  proxy_temp_path {folder}/proxy;
  fastcgi_temp_path {folder}/fastcgi;
  uwsgi_temp_path {folder}/uwsgi;
  scgi_temp_path {folder}/scgi;
  client_max_body_size 64m;
  client_body_buffer_size 2m;
  keepalive_requests {keepalive_requests};
  keepalive_timeout {keepalive_timeout_s}s;
  sendfile on;
  open_file_cache max=100;
  tcp_nodelay on;
  server {{
    listen 127.0.0.1:{port};
    {unix}
    {tls}
    root {folder}/www;
    {locations}
  }}
}}
"""
_TLS = """
    listen 127.0.0.1:{port} ssl;
    ssl_certificate {certificate};
    ssl_certificate_key {key};
    ssl_protocols TLSv1.2 TLSv1.3;
    ssl_session_cache builtin:1000;
    ssl_session_tickets on;
    {client_ca}
"""


class NginxFailed(Exception):
    """nginx is not there, or did not start; the text is its error log."""


@dataclass(frozen=True)
class Tls:
    """The PEM files for TLS. With `client_ca_file`, nginx requires a client certificate from that authority."""

    certificate_file: Path
    key_file: Path
    client_ca_file: Path | None = None


@dataclass(frozen=True)
class Nginx:
    """A running nginx. tls_port: 0 without TLS. unix_path: None without a Unix socket."""

    port: int
    tls_port: int
    unix_path: Path | None

    @property
    def url(self) -> str:
        """Where plain HTTP is spoken, without a slash at its end."""
        return f"http://127.0.0.1:{self.port}"

    @property
    def tls_url(self) -> str:
        """Where TLS is spoken; the certificate is to be for ``localhost``."""
        return f"https://localhost:{self.tls_port}"


def find() -> str | None:
    """Return nginx's path, or None. Debian keeps it where only root's PATH looks."""
    return shutil.which("nginx", path=os.pathsep.join([os.environ.get("PATH", ""), *_FOLDERS]))


def version() -> str | None:
    """Return nginx's version, or None."""
    path = find()
    if path is None:
        return None
    said = subprocess.run([path, "-v"], capture_output=True, text=True, check=True, env=without_preload()).stderr
    found = re.search(r"nginx/([\w.]+)", said)
    return found[1] if found else None


@contextmanager
def running(
    folder: Path,
    tls: Tls | None = None,
    unix_socket: bool = False,
    keepalive_requests: int = 1_000_000_000,
    keepalive_timeout_s: int = 600,
    locations: str = "",
) -> Iterator[Nginx]:
    """Run nginx in `folder` (empty, a short path) while the context lasts. Raises NginxFailed.

    It serves the paths of `http_bodies`. Its listening sockets are made here and inherited, as in an upgrade of its
    binary: no race for a port, no waiting for its start. locations: more of its configuration, inside `server`.
    """
    path = find()
    if path is None:
        raise NginxFailed("nginx is not installed: apt-get install nginx-light")
    _write_bodies(folder / "www")
    with _listening() as plain, _listening() as secure, _listening_unix(folder / "s") as local:
        nginx = Nginx(_port(plain), _port(secure) if tls else 0, folder / "s" if unix_socket else None)
        config = _configured(folder, nginx, tls, keepalive_requests, keepalive_timeout_s, locations)
        (folder / "nginx.conf").write_text(config, encoding="utf-8")
        inherited = [plain.fileno(), *([secure.fileno()] if tls else []), *([local.fileno()] if unix_socket else [])]
        with (folder / "error.log").open("wb") as log:
            process = subprocess.Popen(
                [path, "-p", str(folder), "-c", str(folder / "nginx.conf")],
                env={**without_preload(), "NGINX": "".join(f"{fd};" for fd in inherited)},
                pass_fds=inherited,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
    # From here on only nginx holds the sockets: were it gone, a connection would be refused rather than hang.
    try:
        _await_response(nginx, process, folder / "error.log")
        yield nginx
    finally:
        _stop(process)


def _configured(
    folder: Path, nginx: Nginx, tls: Tls | None, keepalive_requests: int, keepalive_timeout_s: int, locations: str
) -> str:
    from_memory = {path: body for path, (kind, body) in BODIES.items() if kind == JSON} | {SINK: POSTED_JSON}
    responses = "\n".join(
        f"location = {path} {{ default_type {JSON}; return 200 '{body.decode()}'; }}"
        for path, body in from_memory.items()
    )
    client_ca = ""
    if tls is not None and tls.client_ca_file is not None:
        client_ca = f"ssl_client_certificate {tls.client_ca_file}; ssl_verify_client on;"
    secure = (
        _TLS.format(port=nginx.tls_port, certificate=tls.certificate_file, key=tls.key_file, client_ca=client_ca)
        if tls
        else ""
    )
    return _CONFIG.format(
        folder=folder,
        user="user root root;" if os.geteuid() == 0 else "",
        port=nginx.port,
        unix=f"listen unix:{nginx.unix_path};" if nginx.unix_path else "",
        tls=secure,
        keepalive_requests=keepalive_requests,
        keepalive_timeout_s=keepalive_timeout_s,
        locations=f"{responses}\n{locations}",
    )


def _write_bodies(folder: Path) -> None:
    folder.mkdir()
    for path, (_, body) in BODIES.items():
        (folder / path[1:]).write_bytes(body)


def _listening() -> socket.socket:
    listener = socket.create_server(("127.0.0.1", 0), backlog=511)
    listener.setblocking(False)  # nginx does not set this on inherited sockets
    return listener


def _listening_unix(path: Path) -> socket.socket:
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    listener.bind(str(path))
    listener.listen(511)
    listener.setblocking(False)
    return listener


def _port(listener: socket.socket) -> int:
    port: int = listener.getsockname()[1]
    return port


def _await_response(nginx: Nginx, process: subprocess.Popen[bytes], log: Path) -> None:
    """Wait for a first response. Raises NginxFailed when there is none."""
    try:
        with socket.create_connection(("127.0.0.1", nginx.port), _STOP_S) as client:
            client.sendall(b"GET /small HTTP/1.0\r\n\r\n")
            if client.recv(12) == b"HTTP/1.1 200":
                return
    except OSError:
        pass
    _stop(process)
    raise NginxFailed(log.read_text(encoding="utf-8", errors="replace") or f"exit code {process.returncode}")


def _stop(process: subprocess.Popen[bytes]) -> None:
    """End nginx by SIGTERM, or else kill it and its worker."""
    if process.poll() is None:
        process.send_signal(signal.SIGTERM)
    try:
        process.wait(_STOP_S)
    except subprocess.TimeoutExpired:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()
