"""Seeds from the environment."""

import json
from pathlib import Path

import pytest

from peercore.discovery.seeds import load_seeds
from peercore.registry.bootstrap import BootstrapError, load_bootstrap


def environment(folder: Path, document: object, encoding: str = "utf-8") -> dict[str, str]:
    (folder / "nodes.json").write_text(json.dumps(document), encoding)
    return {"PEERCORE_BOOTSTRAP_FILE": str(folder / "nodes.json")}


def test_none_is_built_in() -> None:
    assert load_seeds({}) == []


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_the_stacks_file_is_read_in_order_without_its_bad_entries(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, encoding: str
) -> None:
    bad = [{}, None, {"dht_endpoint": 8468}, {"dht_endpoint": "no-port"}, {"dht_endpoint": "host:port"}]
    document = {
        "local_bootstrap": [{"node_id": "local", "endpoint": "http://localhost:8000", "dht_endpoint": "[::1]:2"}],
        "bootstrap_servers": [*bad, {"dht_endpoint": "seed.example:1"}],
    }
    environ = environment(tmp_path, document, encoding)
    assert load_seeds(environ) == ["udp://seed.example:1", "udp://[::1]:2"]
    assert len(caplog.records) == len(bad)
    assert "bootstrap_servers[3].dht_endpoint must be udp://host:port, got 'no-port'" in caplog.text
    assert load_bootstrap(environ) == []


def test_the_registrys_variables_give_their_udp_peers(tmp_path: Path) -> None:
    peers = [{"node_id": "a", "endpoint": "http://a:1"}, {"node_id": "b", "endpoint": "udp://b:2"}]
    environ = environment(tmp_path, peers) | {"PEERCORE_BOOTSTRAP_PEERS": '"c @ udp://c:3, d@tcp://d:4;udp://e:5"'}
    assert load_seeds(environ) == ["udp://c:3", "udp://e:5", "udp://b:2"]


@pytest.mark.parametrize(
    ("peers", "warning"),
    [
        ("a@upd://a:1,udp://b:2", "got 'upd://a:1'"),
        ("a@tcp://a:1", "The DHT has no seed"),
        ("udp://a", "got 'udp://a'"),
    ],
)
def test_a_seed_that_is_of_no_use_is_named(caplog: pytest.LogCaptureFixture, peers: str, warning: str) -> None:
    assert set(load_seeds({"PEERCORE_BOOTSTRAP_PEERS": peers})) <= {"udp://b:2"}
    assert warning in caplog.text


def test_a_file_of_another_kind_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(BootstrapError, match=r"nodes\.json"):
        load_seeds(environment(tmp_path, {"nodes": []}))
