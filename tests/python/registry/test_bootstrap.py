"""Static peers from a file and from the environment: what they say, and what is wrong with them."""

import json
import os

import pytest

from peercore.registry import bootstrap
from peercore.registry.bootstrap import BootstrapError, BootstrapPeer, load_bootstrap, parse_peers, read_peers
from peercore.services.distributed_registry import DistributedRegistry

B, C = BootstrapPeer("node-b", "http://host-b:8000"), BootstrapPeer("node-c", "https://[::1]:8001/peers")


@pytest.fixture
def written(tmp_path):
    """Writes a file of peers; returns its path."""

    def write(content):
        path = tmp_path / "peers.json"
        path.write_bytes(content if isinstance(content, bytes) else json.dumps(content).encode())
        return path

    return write


def entry(peer, **more):
    return {**peer._asdict(), **more}


def test_a_peer_is_a_node_and_an_endpoint():
    assert B._fields == ("node_id", "endpoint")
    assert B == ("node-b", "http://host-b:8000")


@pytest.mark.parametrize("shape", [lambda peers: peers, lambda peers: {"peers": peers, "comment": "of the test net"}])
def test_a_file_is_a_list_or_an_object_with_one(written, shape):
    assert read_peers(written(shape([entry(B, region="eu"), entry(C)]))) == [B, C]
    assert read_peers(str(written(shape([])))) == []


def test_a_line_of_peers():
    assert parse_peers("node-b@http://host-b:8000,node-c@https://[::1]:8001/peers") == [B, C]
    assert parse_peers(" node-b@http://host-b:8000 , ,\n node-c@https://[::1]:8001/peers,") == [B, C]
    assert parse_peers("n@http://user@host") == [("n", "http://user@host")]
    assert parse_peers("") == []


@pytest.mark.parametrize("line", ["{};{}", "{}; {};", "{} {}", "{}\r\n{}\n", '"{},{}"', "'{}', '{}'"])
def test_a_line_as_people_type_it(line):
    assert parse_peers(line.format("@".join(B), " @ ".join(C))) == [B, C]


def test_endpoints_with_a_semicolon_or_without_a_host():
    assert parse_peers("b@http://b/p;v=1;c@unix:///run/c") == [("b", "http://b/p;v=1"), ("c", "unix:///run/c")]


def test_a_file_may_have_a_byte_order_mark(written):
    assert read_peers(written(json.dumps([entry(B)]).encode("utf-8-sig"))) == [B]


def test_a_peer_with_its_url_is_not_taken_for_a_node_id():
    with pytest.raises(ValueError, match="parse_peers"):
        DistributedRegistry("a", bootstrap=["b@http://b"])


def test_repetitions_are_one_peer(written):
    assert parse_peers("node-b@http://host-b:8000,node-b@http://host-b:8000") == [B]
    assert read_peers(written([entry(B), entry(C), entry(B)])) == [B, C]


def test_both_variables(written):
    path = str(written([entry(B), entry(C)]))
    assert load_bootstrap({}) == []
    assert load_bootstrap({"PEERCORE_BOOTSTRAP_FILE": path}) == [B, C]
    assert load_bootstrap({"PEERCORE_BOOTSTRAP_PEERS": "node-c@http://c"}) == [("node-c", "http://c")]
    both = {"PEERCORE_BOOTSTRAP_FILE": path, "PEERCORE_BOOTSTRAP_PEERS": "node-c@http://c"}
    assert load_bootstrap(both) == [("node-c", "http://c"), B]
    assert load_bootstrap({"PEERCORE_BOOTSTRAP_FILE": "", "PEERCORE_BOOTSTRAP_PEERS": " "}) == []


def test_the_environment_is_the_default(monkeypatch):
    monkeypatch.delenv("PEERCORE_BOOTSTRAP_FILE", raising=False)
    monkeypatch.setenv("PEERCORE_BOOTSTRAP_PEERS", "node-b@http://host-b:8000")
    assert load_bootstrap() == load_bootstrap(os.environ) == [B]


@pytest.mark.parametrize(
    ("content", "said"),
    [
        ("peers", "a list of peers"),
        ({}, "a list of peers"),
        ({"peers": {}}, "a list of peers"),
        (["node-b"], r"\[0\] must be an object, not str"),
        ({"peers": [entry(B), None]}, r"peers\[1\] must be an object, not NoneType"),
        ([{"endpoint": "http://b"}], r"\[0\].node_id is missing"),
        ({"peers": [{"node_id": "b"}]}, r"peers\[0\].endpoint is missing"),
        ([entry(B, node_id=7)], r"\[0\].node_id must be a string, not int"),
        ([entry(B, node_id="")], "node_id must be printable"),
        ([entry(B, node_id="a\x1b[31m")], "node_id must be printable"),
        ([entry(B, node_id="b" * 257)], "node_id is longer than 256"),
        ([entry(B, endpoint="http://b" + "x" * 2048)], "endpoint is longer"),
        ([entry(B, endpoint=["http://b"])], "endpoint must be a string"),
        ([entry(B, endpoint="host-b:8000")], "endpoint must be a URL"),
        ([entry(B, endpoint="http://")], "endpoint: .* names no host"),
        ([entry(B, endpoint="/peers")], "endpoint must be a URL"),
        ([entry(B, endpoint="http://b:99999")], "endpoint: .* is not a URL"),
        ([entry(B, endpoint="http://b:port")], "endpoint: .* is not a URL"),
        ([entry(B, endpoint="http://[::1")], "endpoint: .* is not a URL"),
        ([entry(B, endpoint="http://b c")], "without whitespace"),
        ([entry(B), entry(B, endpoint="http://other")], r"\[1\].endpoint: 'node-b' is at 'http://host-b:8000' already"),
        (b"{", "not JSON"),
        (b'[\n{"node_id": "b", "endpoint": "http://b"},\n{"node_id": 7}]', r"line 3: \[1\].node_id .* int: 7"),
        (b'[{"node_id": "b", "endpoint": "http://b", "node_id": "c"}]', "node_id occurs twice"),
        ([entry(B, endpoint="http://b/,http://c/")], "more than one peer"),
        (b"\xff", "line 1: .* is not UTF-8"),
        (b"[" * 100_000, "not JSON"),
        (b" " * (2**20 + 1), "longer than"),
    ],
    ids=lambda value: str(value)[:40],
)
def test_what_is_wrong_with_a_file_is_said(written, content, said):
    path = written(content)
    with pytest.raises(BootstrapError, match=said) as raised:
        load_bootstrap({"PEERCORE_BOOTSTRAP_FILE": str(path)})
    assert str(raised.value).startswith(f"{path}: ")
    assert isinstance(raised.value, ValueError)


def test_a_file_that_cannot_be_read(tmp_path):
    with pytest.raises(BootstrapError, match=r"none.json: No such file"):
        load_bootstrap({"PEERCORE_BOOTSTRAP_FILE": str(tmp_path / "none.json")})
    with pytest.raises(BootstrapError, match="Is a directory"):
        read_peers(tmp_path)


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("node-b", r"peer 1 must be node@url, got 'node-b'"),
        ("b@http://b,@http://c", r"peer 2, node_id must be printable"),
        ("b@http://b|c@http://c", "peer 1, endpoint holds more than one peer"),
        ("b@http://b;http://c", "peer 2 must be node@url"),
        ('["b@http://b"]', "peer 1 must be node@url"),
        ("b@", r"peer 1, endpoint must be"),
        ("b@http://b,c@c:8000", r"peer 2, endpoint must be a URL"),
        ("b@http://b,b@http://c", r"peer 2, endpoint: 'b' is at 'http://b' already, not at 'http://c'"),
    ],
)
def test_what_is_wrong_with_the_line_is_said(line, said):
    with pytest.raises(BootstrapError, match=f"^PEERCORE_BOOTSTRAP_PEERS: {said}"):
        load_bootstrap({"PEERCORE_BOOTSTRAP_PEERS": line})


def test_more_peers_than_anybody_writes_are_refused(monkeypatch):
    monkeypatch.setattr(bootstrap, "MAX_PEERS", 2)
    assert len(parse_peers("b@http://b,c@http://c")) == 2
    with pytest.raises(BootstrapError, match="3 peers, more than 2"):
        parse_peers("b@http://b,c@http://c,d@http://d")
