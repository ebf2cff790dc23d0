"""Reading an MCP host's configuration."""

import json
import pwd
import random
import sys
from contextlib import suppress

import pytest

from peercore.agents.launch import Stderr
from peercore.agents.masking import Mask, secrets_in, secrets_in_command, without_usual_secrets
from peercore.mesh.servers.config import read_config
from peercore.mesh.servers.syntax import read_variables

VS_CODE = """{ // it's "mine"
  "servers": { /* two */
    "a/b:c": {"command": "x", "args": ["${workspaceFolder}", "//,]", "${UNSET:-${SET}}", 1,], "other": 1,
              "env": {"V": 3.10, "B": true, "N": null, "S": "${env:SET}"}, "envFile": ".env", "tools": ["*"]},
    "off": {"disabled": true}, // last
  },
}"""
MISSPELT = [
    "allowed",
    "alow",
    "Allow",
    "tool",
    "tolos",
    "disable",
    "dsiabled",
    "disabled_tools",
    "allowedTools",
    "denyList",
    "blocked",
    "isEnabled",
    *("exlude", "inclde", "dney", "allowFrom", "allowedAgents"),
]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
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
        ({"serverUrl": "localhost:80"}, "serverUrl"),
        ({"type": "a2a", "url": "http://127.0.0.1", "tools": []}, "only an MCP server"),
        *(({"command": "x", key: []}, key) for key in MISSPELT),
    ],
)
def test_an_entry_is_left_out_with_the_cause(tmp_path, entry, cause):
    (path := tmp_path / "c").write_text(json.dumps({"mcpServers": {"bad": entry, "good": {"command": "x"}}}))
    entries, left_out = read_config(path)
    assert list(entries) == ["good"]
    assert cause in left_out["bad"]


@pytest.mark.parametrize("member", ['"allow": "bob"', '"enabled": "no"', '"timeout": -1', '"a" 1', '"roots": "false"'])
def test_a_bad_file_is_refused_with_its_line(tmp_path, member):
    (path := tmp_path / "c").write_text('/*\n*/{"servers": {"a": {\n' + member + "}}}")
    with pytest.raises(ValueError, match="line 3"):
        read_config(path)


@pytest.mark.parametrize("key", ["comment", "label", "toolTimeout", "enableLogging", "always_allow", "timout"])
def test_another_unknown_key_gets_a_warning(tmp_path, key):
    (path := tmp_path / "c").write_text(json.dumps({"servers": {"a": {"command": "x", key: 1}}}))
    (warning,) = read_config(path)[0]["a"].warnings
    assert key in warning


def test_a_command_takes_the_entrys_variables_first(tmp_path, monkeypatch):
    monkeypatch.setenv("A", "outer")
    (tmp_path / ".env").write_text("# comment\nB=x\nC: y")
    entry = {"command": "${B}", "args": ["${A}", "${env:A}", "${C:-${A}}"], "env": {"A": "${A}+"}, "envFile": ".env"}
    (path := tmp_path / "c").write_text(json.dumps({"servers": {"a": entry}}))
    read = read_config(path)[0]["a"]
    assert (read.command, read.warnings[0].endswith("line 3")) == (["x", "outer+", "outer", "outer+"], True)


def read_with_env_file(folder):
    servers = {"a": {"command": "x", "envFile": ".env"}, "b": {"command": "x"}}
    (path := folder / "c").write_text(json.dumps({"servers": servers}))
    return read_config(path)


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16", "utf-16-le"])
def test_an_env_file_in_another_encoding_keeps_its_server_from_starting(tmp_path, encoding):
    (tmp_path / ".env").write_text("A=caf\xe9" if encoding == "cp1252" else "A=1", encoding)
    entries, left_out = read_with_env_file(tmp_path)
    assert list(entries) == ["b"]
    assert str(tmp_path / ".env") in left_out["a"]
    assert "save the file as UTF-8" in left_out["a"]


def test_without_python_dotenv_only_the_servers_with_an_env_file_are_left_out(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "dotenv.parser", None)
    (tmp_path / ".env").write_text("A=1")
    entries, left_out = read_with_env_file(tmp_path)
    assert list(entries) == ["b"]
    assert "pip install 'peercore[mcp]'" in left_out["a"]


def test_a_reference_in_an_env_file_stays_and_is_warned_of_without_its_value(tmp_path):
    (tmp_path / ".env").write_text("PLAIN=a$b # ${comment}\nURL=db://app:${hidden}@host")
    entry = read_with_env_file(tmp_path)[0]["a"]
    (warning,) = entry.warnings
    assert entry.env["URL"] == "db://app:${hidden}@host"
    assert [word for word in ("PLAIN", "URL", "hidden") if word in warning] == ["URL"]


@pytest.mark.parametrize("given", [{"args": ["~/a"]}, {"args": ["--in=${userHome}"]}, {"env": {"A": "${userHome}/a"}}])
def test_a_tilde_without_a_home_is_warned_of(tmp_path, monkeypatch, given):
    (path := tmp_path / "c").write_text(json.dumps({"servers": {"a": {"command": "x", **given}}}))
    assert not read_config(path)[0]["a"].warnings
    monkeypatch.delenv("HOME")
    monkeypatch.setattr(pwd, "getpwuid", {}.__getitem__)
    assert "HOME is not set" in read_config(path)[0]["a"].warnings[0]


def test_an_argument_may_begin_with_the_home_folder(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", "/me")
    (path := tmp_path / "c").write_text('{"servers": {"a": {"command": "x", "args": ["~/a", "~root"]}}}')
    assert read_config(path)[0]["a"].command == ["x", "/me/a", "~root"]


@pytest.mark.integration
def test_damage_raises_only_value_errors(tmp_path):
    rng, path = random.Random(1), tmp_path / "c"
    for _ in range(300):
        at = rng.randrange(len(VS_CODE))
        path.write_text(VS_CODE[:at] + rng.choice('"{}[],$/\\1') + VS_CODE[at + rng.randrange(9) :])
        with suppress(ValueError):
            read_config(path)


def test_a_file_of_variables():
    text = "# c\n\nexport A = b c # d\nB='x\n#y' # z\nC=\"1\\n2\"\nD=a#b=\nE= # none"
    assert read_variables(text) == ({"A": "b c", "B": "x\n#y", "C": "1\n2", "D": "a#b=", "E": ""}, [])
    assert read_variables('A="1\n2"\nB: b\nC="3"\n\n\n D="a"b"\nE=4') == ({"A": "1\n2", "C": "3", "E": "4"}, [3, 7])
    assert read_variables("A\nexport B # c") == ({}, [])


@pytest.mark.parametrize("line", ["TOKEN:abc", '$env:TOKEN="abc"', '"TOKEN"=abc', "\ufeffTOKEN=abc", "'A=B'=abc"])
def test_a_line_without_a_variables_name_is_reported(line):
    assert read_variables(f"A=1\n{line}\nb.c-d=2") == ({"A": "1", "b.c-d": "2"}, [2])


@pytest.mark.parametrize("value", [r"\\host\temp\ ", r"'\\\\host\\temp\\'", r'"\\\\host\\temp\\"'])
def test_backslashes_arrive_if_they_are_unquoted_or_doubled(value):
    assert read_variables(f"A={value}\nB='2'") == ({"A": "\\\\host\\temp\\", "B": "2"}, [])


@pytest.mark.parametrize(
    "words",
    [
        ["env", "DB=hunter2"],
        ["env", "PHRASE=a hunter2"],
        ["sh", "-c", "KEY='hunter2' exec x"],
        ["x", "--api-key", "hunter2"],
        ["x", "--password=hunter2"],
        ["x", "--config", '{"a": {"pat": "hunter2"}}'],
        ["env", 'HEADERS={"Authorization": "Bearer hunter2"}'],
        ["env", "DSN=host=db password=hunter2 port=1"],
        ["x", "Server=db;Pwd=hunter2;Port=1"],
        ["x", "me:hunter2@tcp(db)/x"],
        ["x", "--header", "Authorization: Bearer hunter2"],
        ["x", "--db=postgres://me:hunter2@db/x"],
    ],
)
def test_the_secrets_of_a_command(words):
    mask = Mask(secrets_in_command([*words, "--folder", "/srv/notes", "PATH=/usr/bin"]))
    assert "hunter2" not in mask("wrong: a hunter2")
    assert mask("/srv/notes /usr/bin") == "/srv/notes /usr/bin"


@pytest.mark.parametrize("place", ["{}", "--project={}", "server start '{}' --stdio", "me:{}"])
@pytest.mark.parametrize(
    "key",
    [
        "demo_8f3k2m9x7q1w5e6r4t0y8u2i3o7p1a5s",
        "sk-example-project-key-Tq3VbLx9KmZr",
        "9f86d081884c7d65",
        "3f2b8c1e-7d4a-4e9b-a6c5-0b1d2e3f4a5b",
        "20250114-abed-4ace-beef-facadedecade",
        "/k7Qx+MvB2nR/tYw4ZcLp9HsDf3Gj8UaEo5i",
        "-Xq7_mB2vNc9RtLk4ZpW1s",
        "QhTbWzKdLmPxVnRcYjGs",
        "48105739264810573926",
    ],
)
def test_an_argument_that_looks_random_is_masked(place, key):
    mask = Mask(secrets_in_command(["server", "start", place.format(key)]))
    assert mask(f"unrecognized argument: {key}") == "unrecognized argument: ***"


def test_a_random_password_is_masked_with_its_punctuation():
    assert Mask(secrets_in_command(["server", "k9Lp2x#7Qm4z!B8vR3"]))("bad k9Lp2x#7Qm4z!B8vR3") == "bad ***"


@pytest.mark.parametrize("user", ["admin", "deploy@example.com"])
def test_a_shorter_random_password_is_masked_after_a_user(user):
    assert Mask(secrets_in_command(["server", f"{user}:Zx8Kq2Lm9Vb4"]))("bad Zx8Kq2Lm9Vb4") == "bad ***"


def test_names_and_paths_stay_readable():
    arguments = [
        "@modelcontextprotocol/server-filesystem@2025.11.25",
        "awslabs.s3-tables-mcp-server@latest",
        "excel2json-mcp-server==0.10.2",
        "ghcr.io/github/github-mcp-server:v1.2.3",
        "meta-llama/Llama-3.1-70B-Instruct",
        "com.example.WeatherForecastServer",
        "build/x86_64-linux-gnu/index.js",
        "/var/folders/zz/8f3k2m9x7q1w5e6r4t0y/T/notes.sqlite3",
        "--experimental-strip-types",
        "https://docs.example.com/mcp",
    ]
    assert not list(secrets_in_command(["server-8f3k2m9x7q1w5e6r", *arguments]))


def test_a_password_may_have_any_punctuation():
    mask = Mask(secrets_in_command(["x", "--no-auth", "--verbose", "--password", "-ab1", "db://me:a/b#c@d@db/x"]))
    assert mask("--verbose -ab1 a/b#c@d") == "--verbose *** ***"


def test_what_has_the_form_of_a_secret_is_masked():
    for text in ("redis://:p@ss@db/0", "Bearer abcdefgh-p@ss", "?api_key=p@ss&a", '{"password": "p@ss"}'):
        assert "p@ss" not in without_usual_secrets(text)
    harmless = "invalid token: expired, bearer authentication failed at http://db:80/a@b"
    assert without_usual_secrets(harmless) == harmless


def test_masking_changes_no_name():
    mask = Mask(["weather_agent", "hunter2", "application/json", "text"])
    card = {"name": "weather_agent", "skills": [{"id": "weather_agent-1", "inputModes": ["application/json"]}]}
    assert mask.card(card | {"description": "weather_agent hunter2"}) == card | {"description": "weather_agent ***"}
    assert (
        mask.keeping_program("/bin/text-mcp").keeping([])("/bin/text-mcp text-mcp text") == "/bin/text-mcp text-mcp ***"
    )
    assert mask.keeping_program("hunter2")("hunter2") == "***"
    assert mask({"type": "text", "name": "hunter2"}) == {"type": "text", "name": "***"}


def test_a_password_that_two_reads_split_is_masked(capsys):
    stderr = Stderr(Mask(secrets_in("DB", "postgres://me:hun%40ter@db/x")))
    stderr.feed(b"wrong: hun")
    stderr.feed(b"@ter\n")
    assert capsys.readouterr().err == "wrong: ***\n"
