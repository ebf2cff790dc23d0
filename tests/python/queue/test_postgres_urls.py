"""A queue takes the URLs that libpq takes, or names what it cannot honour."""

import asyncio
import re
import sqlite3
import subprocess
from pathlib import Path

import pytest
from queue_files import put
from queue_servers import sql, tool

from benchmarks.servers import free_port
from peercore.bench.child_environment import without_preload
from peercore.cli import queue_file
from peercore.postgres.libpq import Host, read_url
from peercore.queue.location import DEFAULT_PATH, URL_VARIABLE, server_url
from peercore.services.persistent_offline_queue import PersistentOfflineQueue


@pytest.mark.parametrize(
    "url",
    [
        "postgres@{at}/postgres?connect_timeout=0&tcp_user_timeout=30000&client_encoding=LATIN1",
        "postgres@{at}/postgres?keepalives=1&keepalives_idle=30&keepalives_interval=5&keepalives_count=3",
        "postgres@{at}/postgres?channel_binding=prefer&gssencmode=disable",
        "postgres@{at}/postgres?sslsni=1&sslcompression=0&ssl_min_protocol_version=tlsv1.3",
        "postgres@{at}/postgres?fallback_application_name=a@b&target_session_attrs=read-write&requirepeer=x",
        "postgres@{at}/postgres?options=-c%20statement_timeout%3D60s%20--work-mem%3D5MB&replication=false",
        "postgres@{at}/postgres?options=-c%20log_connections%3Don%20-c%20log_disconnections%3Don",
        "postgres:a#b?c[d]@{at}/postgres",
        "/?host=127.0.0.1&port={port}&user=postgres&dbname=postgres",
        "postgres@nowhere.invalid:{port}/postgres?hostaddr=127.0.0.1",
        "postgres@/postgres?host=127.0.0.1,127.0.0.1&port={closed},{port}",
        "postgres@127.0.0.1:{closed}/other?port={port}&dbname=postgres",
        "127.0.0.1:{port}?service=agents",
    ],
)
async def test_what_psql_takes_opens_the_queue(url, postgres_server, queue_url, open_queue, tmp_path, monkeypatch):
    port, schema = postgres_server.port, queue_url.partition("=")[2]
    (tmp_path / "services").write_text("[agents]\nuser=postgres\ndbname=postgres\n")
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    url = "postgresql://" + url.format(at=f"127.0.0.1:{port}", port=port, closed=free_port())
    await asyncio.to_thread(subprocess.run, [tool("psql"), url, "-XwqtcSELECT"], check=True, env=without_preload())
    await put(open_queue(f"{url}{'&' if '=' in url else '?'}search_path={schema}"))
    assert sql(queue_url, "SELECT count(*) FROM peercore_messages") == [(1,)]


@pytest.mark.parametrize(
    ("query", "cause"),
    [
        ("channel_binding=yes", "channel_binding; it may be disable or prefer or require"),
        ("hostaddr=127.0.0.1,127.0.0.2", "one hostaddr for each host"),
        ("gssencmode=require", "gssencmode"),
        ("replication=database", "replication"),
        ("connect_timeout=soon", "connect_timeout in a queue's URL must be an integer"),
        ("port=1,2,3", "one port, or one for each host"),
        ("sslrootcert=system&sslmode=require", "needs sslmode=verify-full"),
    ],
)
def test_what_cannot_be_honoured_is_refused_by_name(query, cause):
    with pytest.raises(ValueError, match=re.escape(cause)):
        server_url(f"postgresql://127.0.0.1:1/db?{query}")


def test_channel_binding_in_the_environment_verifies_the_server_unless_the_url_says_otherwise(monkeypatch):
    monkeypatch.setenv("PGCHANNELBINDING", "require")
    assert read_url("db/db?sslmode=require").for_asyncpg["sslmode"] == "verify-full"
    assert read_url("db/db?sslmode=require&channel_binding=prefer").for_asyncpg["sslmode"] == "require"


@pytest.mark.parametrize(
    ("variables", "mode"),
    [
        ({"PGREQUIRESSL": "1"}, "require"),
        ({"PGREQUIRESSL": "1", "PGSSLMODE": "verify-ca"}, None),  # asyncpg reads the latter
        ({"PGSSLROOTCERT": "system"}, "verify-full"),
    ],
)
def test_the_environment_can_require_tls(monkeypatch, variables, mode):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    options = read_url("db/db").for_asyncpg
    assert options.get("sslmode") == mode
    assert options.get("sslrootcert") != "system"


@pytest.mark.parametrize("variable", ["PGGSSENCMODE", "PGREQUIREAUTH", "PGREQUIREPEER", "PGSSLCERTMODE", "PGSSLCRLDIR"])
def test_a_security_requirement_in_the_environment_is_not_ignored(monkeypatch, variable):
    monkeypatch.setenv(variable, "require")
    with pytest.raises(ValueError, match=variable):
        server_url("postgresql:///db")


@pytest.mark.parametrize("options", ["-c search_path=staging", "-cjit=off --SEARCH-PATH=staging,public"])
def test_a_schema_in_the_environment_is_neither_ignored_nor_followed(monkeypatch, options):
    monkeypatch.setenv("PGOPTIONS", options)
    for url in ("postgresql://db/shop", "postgresql://db/shop?options=-cjit%3Doff"):
        with pytest.raises(ValueError, match=r"PGOPTIONS.*add search_path="):
            server_url(url)
    for rest in ("db/shop?search_path=public", "db/shop?options=-csearch_path%3Dpublic"):
        assert read_url(rest).settings == {"search_path": "public"}


def test_other_settings_in_the_environment_are_ignored(monkeypatch):
    monkeypatch.setenv("PGOPTIONS", "-c application_name=search_path")
    assert read_url("db/shop").settings == {}


async def test_a_mistyped_parameter_is_named(queue_url, open_queue):
    with pytest.raises(sqlite3.OperationalError, match="conect_timeout"):
        await put(open_queue(f"{queue_url}&conect_timeout=5"))


def test_hosts_may_be_names_addresses_and_folders():
    hosts = read_url("u@a:1,[::1]:2,%2Fsome%2Ffolder:3/db").hosts
    assert hosts == [Host("a", 1), Host("::1", 2), Host("/some/folder", 3)]


def test_a_url_without_a_host_takes_the_service_of_the_environment(tmp_path, monkeypatch):
    (tmp_path / "services").write_text("[agents]\nhost=db.invalid\nport=1\n")
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    monkeypatch.setenv("PGSERVICE", "agents")
    assert read_url("/db").hosts == [Host("db.invalid", 1)]


@pytest.mark.parametrize(
    "text", ["postgres//me:pw@db/x", "postgresql:db/x", "postgresql;//db/x", "${QUEUE_URL}", "$URL"]
)
def test_a_mistyped_url_becomes_no_file(text):
    with pytest.raises(ValueError, match="looks like the address of a server"):
        server_url(text)
    assert server_url(f"./{text}") is server_url("postgres/queue.db") is None


async def test_a_missing_certificate_is_named(queue_url, open_queue, tmp_path):
    with pytest.raises(sqlite3.OperationalError, match="no such file for sslcert"):
        await put(open_queue(f"{queue_url}&sslcert={tmp_path}/missing"))


@pytest.mark.parametrize(
    ("rest", "variables", "hosts"),
    [
        ("/db?host=[::1]:1", {}, [Host("::1", 1)]),
        ("/db", {"PGHOST": "[::1]:1"}, [Host("::1", 1)]),
        ("a,b/db", {"PGPORT": "1,2"}, [Host("a", 1), Host("b", 2)]),
        ("/db", {"PGHOST": "a", "PGPORT": "1", "PGSERVICE": "of_another_program"}, [Host("a", 1)]),
        ("a:1/db?dbname=&host=&port=", {}, [Host("a", 1)]),
        ("a:1/db?database=other", {}, [Host("a", 1)]),
    ],
)
def test_a_url_of_release_0_6_0_leads_to_the_same_database(rest, variables, hosts, monkeypatch):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    parameters = read_url(rest)
    assert (parameters.hosts, parameters.for_asyncpg) == (hosts, {"dbname": "db"})


def test_the_environment_may_ask_for_the_primary(monkeypatch):
    monkeypatch.setenv("PGTARGETSESSIONATTRS", "primary")
    assert read_url("a:1,b:2/db").target == "primary"
    assert read_url("a:1,b:2/db?target_session_attrs=standby").target == "standby"


@pytest.fixture
def _url_in_environment(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv(URL_VARIABLE, "postgresql://app:secret@127.0.0.1/app")


@pytest.mark.usefixtures("_url_in_environment")
@pytest.mark.parametrize("folder", ["./data", "{cwd}/data", "data/../data", "link", "~/data", "$HOME/data"])
def test_another_spelling_of_the_default_file_is_refused(folder, tmp_path):
    (tmp_path / "data").mkdir()
    (tmp_path / "link").symlink_to("data")
    path = f"{folder.format(cwd=tmp_path)}/offline_queue.db"
    with pytest.raises(ValueError, match=URL_VARIABLE) as refusal:
        PersistentOfflineQueue(path)
    assert path in str(refusal.value)
    assert "secret" not in str(refusal.value)
    assert not (tmp_path / DEFAULT_PATH).exists()


@pytest.mark.usefixtures("_url_in_environment")
def test_the_default_path_other_files_and_a_commands_file_are_accepted(monkeypatch):
    assert server_url(DEFAULT_PATH) is not None
    assert [server_url(path) for path in ("data/other.db", "other/offline_queue.db", ":memory:", "a\0b")] == [None] * 4
    for word in (DEFAULT_PATH, f"./{DEFAULT_PATH}"):
        assert queue_file.queue_at(queue_file.located(word)).db_path == Path(DEFAULT_PATH)
    monkeypatch.delenv(URL_VARIABLE)
    assert server_url(f"./{DEFAULT_PATH}") is None
