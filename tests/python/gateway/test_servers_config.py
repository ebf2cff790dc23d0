"""Reading an MCP host's configuration."""

import json
import random
from contextlib import suppress

import pytest

from peercore.agents.launch import Stderr
from peercore.mesh.servers.config import read_config
from peercore.mesh.servers.masking import Mask, secrets_in
from peercore.mesh.servers.syntax import read_variables

VS_CODE = """{ // it's "mine"
  "servers": { /* two */
    "a/b:c": {"command": "x", "args": ["${workspaceFolder}", "//,]", "${UNSET:-${SET}}", 1,], "other": 1,
              "env": {"V": 3.10, "B": true, "N": null, "S": "${env:SET}"}, "envFile": ".env", "tools": ["*"]},
    "off": {"disabled": true}, // last
  },
}"""


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_file_of_vs_code(tmp_path, monkeypatch, encoding):
    monkeypatch.setenv("SET", "yes")
    (path := tmp_path / ".vscode/mcp.json").parent.mkdir()
    path.write_text(VS_CODE, encoding, newline="\r\n")
    (tmp_path / ".env").write_text("V=0\nF=1", encoding)
    entries, left_out = read_config(path)
    assert (list(entries), left_out, entries["a_b_c"].tools) == (["a_b_c"], {}, None)
    assert entries["a_b_c"].command == ["x", str(tmp_path), "//,]", "yes", "1"]
    assert entries["a_b_c"].env == {"V": "3.10", "B": "true", "S": "yes", "F": "1"}


@pytest.mark.parametrize(
    ("entry", "cause"),
    [
        ({"command": "${UNSET}"}, "UNSET"),
        ({"command": "${input:key}"}, "input:key"),
        ({"url": "http://127.0.0.1", "oauth": {}}, "OAuth"),
        ({"command": "x", "sandboxEnabled": True}, "sandbox"),
        ({"command": "python", "args": ["-m", "peercore", "mesh", "connect"]}, "itself"),
        ({"command": "x", "envFile": "none"}, "envFile"),
        ({"url": "localhost:80"}, "url"),
        ({}, "command"),
    ],
)
def test_an_entry_is_left_out_with_the_cause(tmp_path, entry, cause):
    (path := tmp_path / "c").write_text(json.dumps({"mcpServers": {"bad": entry, "good": {"command": "x"}}}))
    entries, left_out = read_config(path)
    assert list(entries) == ["good"]
    assert cause in left_out["bad"]


@pytest.mark.parametrize("member", ['"allow": "bob"', '"timeout": -1', '"a" 1', '"roots": "false"'])
def test_a_bad_file_is_refused_with_its_line(tmp_path, member):
    (path := tmp_path / "c").write_text('/*\n*/{"servers": {"a": {\n' + member + "}}}")
    with pytest.raises(ValueError, match="line 3"):
        read_config(path)


def test_an_argument_may_begin_with_the_home_folder(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", "/me")
    (path := tmp_path / "c").write_text('{"servers": {"a": {"command": "x", "args": ["~/a", "~root"]}}}')
    assert read_config(path)[0]["a"].command == ["x", "/me/a", "~root"]


def test_damage_raises_only_value_errors(tmp_path):
    rng, path = random.Random(1), tmp_path / "c"
    for _ in range(300):
        at = rng.randrange(len(VS_CODE))
        path.write_text(VS_CODE[:at] + rng.choice('"{}[],$/\\1') + VS_CODE[at + rng.randrange(9) :])
        with suppress(ValueError):
            read_config(path)


def test_a_file_of_variables():
    text = "# c\n\nexport A = b c # d\nB='x\n#y' # z\nC=\"1\\n2\"\nD=a#b=\nE= # none"
    assert read_variables(text) == {"A": "b c", "B": "x\n#y", "C": "1\n2", "D": "a#b=", "E": ""}
    with pytest.raises(ValueError, match="line 2"):
        read_variables('A=1\nB= "open')


def test_a_password_that_two_reads_split_is_masked(capsys):
    stderr = Stderr(Mask(secrets_in("DB", "postgres://me:hun%40ter@db/x")))
    stderr.feed(b"wrong: hun")
    stderr.feed(b"@ter\n")
    assert capsys.readouterr().err == "wrong: ***\n"
