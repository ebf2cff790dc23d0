"""PostgreSQL from a process that may not read its HOME, as under `gunicorn --user`."""

import os
import shutil
import sqlite3
from contextlib import contextmanager

import asyncpg
import pytest
from queue_files import put
from queue_servers import USER

from benchmarks import servers
from peercore.services.persistent_offline_queue import PersistentOfflineQueue

pytestmark = pytest.mark.integration

NOBODY = 65534


@pytest.fixture
def home(monkeypatch):
    with servers.temporary_folder(None) as folder:
        folder.chmod(0o755)
        (folder / ".postgresql").mkdir()
        monkeypatch.setenv("HOME", str(folder))
        yield folder


@pytest.fixture
def tls_server(authority):
    certificate = authority.issue("postgres")
    with servers.temporary_folder(USER) as folder:
        for name, file in (("crt", certificate.certificate_file), ("key", certificate.key_file)):
            shutil.copy(file, folder / name)
            (folder / name).chmod(0o600)
            os.chown(folder / name, folder.stat().st_uid, -1)
        with servers.postgres("--ssl=on", f"--ssl_cert_file={folder}/crt", f"--ssl_key_file={folder}/key") as server:
            yield server


@contextmanager
def unreadable(path):
    """Deny access to `path`. Connect once before, because the other user may be unable to import our modules."""
    user = os.geteuid()
    path.chmod(0)
    os.seteuid(user or NOBODY)
    try:
        yield
    finally:
        os.seteuid(user)
        path.chmod(0o755)


async def enqueue(url):
    async with PersistentOfflineQueue(url) as queue:
        await put(queue)


async def test_unreadable_default_files_count_as_absent(queue_url, home):
    await enqueue(queue_url)
    certificate = home / ".postgresql/postgresql.crt"
    certificate.touch()
    for path in (home, certificate.parent, certificate):
        with unreadable(path):
            await enqueue(queue_url)
            with pytest.raises(sqlite3.OperationalError, match="rejected SSL"):
                await enqueue(f"{queue_url}&sslmode=require")
            with pytest.raises(sqlite3.OperationalError, match="Permission denied"):
                await enqueue(f"{queue_url}&sslcert={certificate}")
    assert os.environ["HOME"] == str(home)


async def test_the_applications_own_connections_are_unchanged(queue_url, home):
    await enqueue(queue_url)
    with unreadable(home), pytest.raises(PermissionError):
        await asyncpg.connect(queue_url)


async def test_tls_is_verified_as_before(tls_server, authority, home):
    url = tls_server.url
    await enqueue(url)
    named_root = shutil.copyfile(authority.ca_file, home / "ca.crt")
    with unreadable(home / ".postgresql"):
        await enqueue(f"{url}?sslmode=require")
        await enqueue(f"{url}?sslmode=verify-full&sslrootcert={named_root}")
        with pytest.raises(sqlite3.OperationalError, match="root certificate file"):
            await enqueue(f"{url}?sslmode=verify-full")

    for name in ("root.crt", "root.crl"):
        default_file = shutil.copyfile(authority.ca_file, home / ".postgresql" / name)
        with unreadable(default_file), pytest.raises(sqlite3.OperationalError, match="Permission denied"):
            await enqueue(f"{url}?sslmode=require")
