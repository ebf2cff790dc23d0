"""`peercore --help` groups the commands as the manual does, and leads a mesh's user away from the layers below it."""

import re

import pytest

from peercore import Mesh, cli
from peercore.cli.app import app
from peercore.cli.commands import command_of

BELOW_THE_MESH = ["node", "agent", "topic", "mailbox", "dht", "onion"]


@pytest.fixture
def help_of(capsys):
    def printed(*words):
        with pytest.raises(SystemExit) as ended:
            cli.main([*words, "--help"])
        assert ended.value.code == 0
        return capsys.readouterr().out

    return printed


def entries(text):
    """Return each listed command with its description, on one line."""
    return {name: " ".join(rest.split()) for name, rest in re.findall(r"(?m)^  (\w+)  (.*(?:\n   .*)*)", text)}


def test_every_command_is_in_one_of_the_manuals_groups(help_of):
    sections = re.findall(r"(?m)^Commands for (.*):\n((?:.+\n)+)", help_of())
    groups = [(heading, list(entries(text))) for heading, text in sections]
    assert groups == [
        ("the services", ["doctor", "run", "queue", "registry", "bench", "demo"]),
        ("the mesh", ["mesh"]),
        ("advanced use", ["status", "dashboard", *BELOW_THE_MESH]),
    ]
    assert sorted(name for _, names in groups for name in names) == sorted(command_of(app).commands)
    assert [name for name, text in entries(help_of()).items() if "outside the mesh" in text] == BELOW_THE_MESH


@pytest.mark.parametrize("command", BELOW_THE_MESH)
def test_a_command_below_the_mesh_names_an_alternative_that_exists(command, help_of):
    (advice,) = re.findall(r"This command runs outside the mesh\. With a mesh, use `.*", entries(help_of())[command])
    assert advice in " ".join(help_of(command).partition("Options:")[0].split())
    for named in re.findall(r"`(.*?)`", advice):
        if named.startswith("Mesh."):
            assert hasattr(Mesh(None, create=True, listen="tcp://127.0.0.1:0"), named.removeprefix("Mesh."))
        else:
            words, _, flag = named.removeprefix("peercore ").partition(" --")
            assert f"  --{flag}" in help_of(*words.split())


@pytest.mark.parametrize(
    "line",
    [
        "agent ls",
        "agent call server:time tools/list",
        "topic pub news 1 --join peercore1_ticket",
        "mailbox serve --home server",
        "mailbox ls",
        "queue ls --home server",
    ],
)
def test_a_usage_error_has_the_advice_only_below_the_mesh(line, capsys):
    words = line.split()
    with pytest.raises(SystemExit) as ended:
        cli.main(words)
    said = capsys.readouterr().err
    assert ended.value.code == 2
    assert "Error: " in said
    assert ("With a mesh, use `" in said) == (words[0] in BELOW_THE_MESH)


@pytest.mark.parametrize("line", ["topic pub a 1 --join", "agent ls --bootstrap", "node ping", "dht get a --bootstrap"])
def test_a_ticket_in_place_of_an_address_is_not_shown(line, capsys):
    with pytest.raises(SystemExit):
        cli.main([*line.split(), "peercore1_secret\nsecret"])
    said = capsys.readouterr().err
    assert "peercore1_***" in said
    assert "secret" not in said
