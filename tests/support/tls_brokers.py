"""Debian's Redis and RabbitMQ behind TLS."""

from contextlib import contextmanager

import pytest
from limiter_stores import wait_for

from benchmarks import servers
from peercore.bench.certificates import Authority


@contextmanager
def trusted_broker(scheme, folder):
    """Run a broker whose certificate is for 127.0.0.1 alone, and whose authority is in SSL_CERT_FILE."""
    authority, port = Authority(folder), servers.free_port()
    issued = authority.issue("broker", ("127.0.0.1",))
    certificate, key = str(issued.certificate_file), str(issued.key_file)
    if scheme == "rediss":
        files = "--tls-cert-file", certificate, "--tls-key-file", key
        broker = servers.redis("--tls-port", str(port), "--tls-auth-clients", "no", *files)
    else:
        files = f"ssl_options.certfile = {certificate}", f"ssl_options.keyfile = {key}"
        broker = servers.rabbitmq(f"listeners.ssl.1 = 127.0.0.1:{port}", *files)
    with broker as server, pytest.MonkeyPatch.context() as patch:
        patch.setenv("SSL_CERT_FILE", str(authority.ca_file))
        server.url, server.port = f"{scheme}://127.0.0.1:{port}", port
        wait_for(server._accepts)
        yield server
