"""The command line: doctor, the parts that are loaded when called, help texts and exit codes."""

import importlib
import importlib.metadata
import json
import sys
import types

import pytest
import typer
from stack_process import copy_stack, python

import peercore
from peercore import _core, cli
from peercore.cli import doctor
from peercore.overlay import catalog


def call(*arguments):
    """Run the command line in this process; return its exit code."""
    try:
        return cli.main(arguments)
    except SystemExit as ended:
        return ended.code or 0


@pytest.fixture
def stack(tmp_path):
    return copy_stack(tmp_path)


def doctor_report(capsys, *arguments):
    code = call("doctor", "--json", *arguments)
    return code, json.loads(capsys.readouterr().out)


@pytest.mark.integration
def test_doctor_reports_versions_and_native_paths(capsys, stack):
    code, report = doctor_report(capsys, str(stack))
    assert code == 0
    assert report["ok"] is True
    assert report["peercore"] == peercore.__version__
    assert report["python"]["version"] == sys.version.split()[0]
    assert report["build"] == _core.build_info()
    assert report["native_paths"] == _core.native_paths()
    assert set(report["packages"]) >= {"starlette", "typer", "rich"}
    assert {check["name"] for check in report["checks"]} >= {
        "native core loads",
        "native paths",
        "rate_limiter imports",
        "message_queue imports",
    }


@pytest.mark.integration
@pytest.mark.parametrize("inside", ["", "services"])
def test_doctor_says_what_the_overlay_would_replace(inside, capsys, stack):
    overlay = doctor_report(capsys, str(stack / inside))[1]["overlay"]
    services = stack / "services"
    assert overlay["folder"] == str(services)
    assert overlay["replaced"] == [
        {
            "name": name,
            "file": str(path) if (path := services / f"{name}.py").is_file() else None,
            "module": f"peercore.services.{name}",
            "spellings": [f"services.{name}", name],
        }
        for name in catalog.SERVICES
    ]
    assert overlay["on_request"] == [
        {
            "name": "message_queue",
            "file": str(services / "peer_service.py"),
            "module": "peercore.services.message_queue",
            "spellings": ["services.peer_service", "peer_service"],
            "names": ["QueuedMessage", "ExponentialBackoff", "MessageQueue"],
        },
        {
            "name": "peer_messaging",
            "file": str(services / "peer_service.py"),
            "module": "peercore.services.peer_messaging",
            "spellings": ["services.peer_service", "peer_service"],
            "names": ["PeerService.send_message", "PeerService.broadcast_message"],
        },
    ]
    assert overlay["automatic"] == [
        {
            "name": "replay_protection",
            "file": str(services / "crypto.py"),
            "module": "peercore.overlay.replay",
            "spellings": ["services.crypto", "crypto"],
            "names": ["ReplayProtector._cleanup_old_nonces", "CryptoManager._cleanup_old_nonces"],
        }
    ]
    assert set(overlay["kept"]) == {"api_server", "peer_discovery", "peer_service"}
    assert overlay["installed"] == {}


@pytest.mark.integration
def test_doctor_suggests_peer_messaging_to_a_stack_with_a_peer_service(capsys, stack):
    assert "--module peer_messaging" in doctor_report(capsys, str(stack))[1]["suggestions"][0]
    (stack / "services/peer_service.py").unlink()
    assert doctor_report(capsys, str(stack))[1]["suggestions"] == []


@pytest.mark.integration
def test_doctor_finds_the_stack_from_its_working_directory_without_importing_it(stack):
    (stack / "services" / "__init__.py").write_text("raise SystemExit('imported')\n")
    done = python("-m", "peercore", "doctor", "--json", cwd=stack)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["overlay"]["folder"] == str(stack / "services")


def test_doctor_finds_the_stack_on_the_import_path(stack, tmp_path, monkeypatch):
    (tmp_path / "empty").mkdir()
    monkeypatch.chdir(tmp_path / "empty")
    monkeypatch.syspath_prepend(str(stack / "services"))
    assert doctor.services_folder(None) == str(stack / "services")


def test_doctor_fails_on_a_folder_without_a_stack(capsys, tmp_path):
    code, report = doctor_report(capsys, str(tmp_path))
    assert (code, report["overlay"]["folder"], report["suggestions"]) == (1, None, [])
    assert call("doctor", str(tmp_path)) == 1
    printed = capsys.readouterr().out
    assert "no v1.2 services" in printed
    assert printed.endswith("Verdict: FAILED: no application found.\n")


def test_doctor_without_a_folder_says_that_it_checked_no_stack(capsys):
    code, report = doctor_report(capsys)
    assert code == 0
    assert "No application was checked" in report["verdict"]


def test_doctor_prints_names_of_files_as_text(capsys, stack):
    moved = stack.rename(stack.with_name("[red]\x1b[2J\\"))
    (moved / "a\nVerdict: fine\x1b]0;\udc80[bold].py").write_text("def (")
    assert call("doctor", str(moved)) == 0
    printed = capsys.readouterr().out
    assert "\x1b" not in printed
    assert r"a\nVerdict: fine\x1b]0;\udc80[bold].py was not analyzed" in printed
    assert (
        printed.splitlines()[-1]
        == "Verdict: no incompatibilities found, but some code could not be checked; see 1 of the warnings."
    )


def test_doctor_leaves_a_lone_bare_module_out(capsys, tmp_path):
    (tmp_path / "services").mkdir()
    (tmp_path / "services" / "rate_limiter.py").write_text("")
    overlay = doctor_report(capsys, str(tmp_path))[1]["overlay"]
    assert overlay["replaced"][0]["spellings"] == ["services.rate_limiter"]


@pytest.mark.integration
def test_doctor_prints_only_what_needs_action(capsys, stack):
    report = doctor_report(capsys, str(stack))[1]
    assert call("doctor", str(stack)) == 0
    printed = capsys.readouterr().out
    assert len(printed.splitlines()) <= 30
    assert "ok: " not in printed
    for text in (*report["warnings"], *report["suggestions"], report["verdict"], "--verbose"):
        assert text[:60] in printed


def test_doctor_prints_all_tables_on_request(capsys, stack):
    assert call("doctor", str(stack), "--verbose") == 0
    printed = capsys.readouterr().out
    for expected in (
        peercore.__version__,
        "native paths",
        "replaces rate_limiter",
        "replaces replay_protection",
        "opt-in message_queue",
        "keeps peer_discovery",
        "checks",
        "suggestion",
        "Verdict: the application is compatible",
    ):
        assert expected in printed


def test_doctor_fails_without_the_native_core(capsys, monkeypatch, tmp_path):
    monkeypatch.setitem(sys.modules, "peercore._core", None)
    code, report = doctor_report(capsys, str(tmp_path))
    assert code == 1
    assert report["ok"] is False
    assert next(check["name"] for check in report["checks"] if not check["ok"]) == "native core loads"
    assert call("doctor", str(tmp_path)) == 1
    assert "FAILED" in capsys.readouterr().out


def test_doctor_fails_when_a_native_path_is_not_active(capsys, monkeypatch, tmp_path):
    monkeypatch.setattr(_core, "native_paths", lambda: {"fast": True, "slow": False})
    code, report = doctor_report(capsys, str(tmp_path))
    assert code == 1
    assert {"name": "native paths", "ok": False, "detail": "not active: slow"} in report["checks"]


def test_doctor_fails_when_a_service_does_not_import(capsys, monkeypatch):
    monkeypatch.setitem(catalog.SERVICES, "dht", "peercore.services.missing")
    code, report = doctor_report(capsys)
    assert code == 1
    assert [check["name"] for check in report["checks"] if not check["ok"]] == ["dht imports"]


def test_doctor_refuses_a_folder_that_does_not_exist(capsys, tmp_path):
    assert call("doctor", str(tmp_path / "missing")) == 2
    assert "does not exist" in capsys.readouterr().err


def test_version(capsys, monkeypatch):
    assert call("--version") == 0
    assert capsys.readouterr().out.strip() == peercore.__version__
    monkeypatch.delitem(vars(peercore), "__version__", raising=False)
    monkeypatch.setitem(sys.modules, "peercore._core", None)
    monkeypatch.delattr(peercore, "_core", raising=False)
    assert call("--version") == 1
    assert len(capsys.readouterr().err.splitlines()) == 1


def test_help_lists_every_command_with_examples_and_exit_codes(capsys):
    assert call("--help") == 0
    printed = capsys.readouterr().out
    for expected in (
        "doctor",
        "bench",
        "demo",
        "queue",
        "registry",
        "node",
        "onion",
        "status",
        "dashboard",
        "run",
        "Examples:",
        "Exit codes:",
    ):
        assert expected in printed


@pytest.mark.parametrize(
    "command", ["doctor", "bench", "demo", "queue", "registry", "node", "onion", "status", "dashboard", "run"]
)
def test_every_command_has_help_with_examples(command, capsys):
    assert call(command, "--help") == 0
    printed = capsys.readouterr().out
    assert f"peercore {command}" in printed
    assert "Example" in printed


def test_every_command_and_argument_has_a_help_text_and_no_summary_is_cut_off():
    from peercore.cli import app
    from peercore.cli.commands import command_of

    def check(command):
        assert command.help, command.name
        assert [each.name for each in command.params if not each.help] == [], command.name
        children = getattr(command, "commands", {})
        for name, child in children.items():
            room = 72 - max(map(len, children))  # in a terminal of 80 columns
            assert not child.get_short_help_str(room).endswith("..."), name
            check(child)

    for command in (command_of(app.app), *map(app.load_part, app.PARTS)):
        check(command)


@pytest.mark.parametrize(
    "arguments", [[], ["nonsense"], ["--nonsense"], ["doctor", "--nonsense"], ["demo", "--nonsense"]]
)
def test_wrong_usage_ends_with_2_and_a_word_on_stderr(arguments, capsys):
    assert call(*arguments) == 2
    captured = capsys.readouterr()
    assert captured.err
    assert captured.out == ""


@pytest.mark.parametrize("command", ["bench", "demo"])
def test_parts_are_imported_when_called_and_get_their_arguments(command, capsys, monkeypatch):
    def part(component: str = "all", as_json: bool = typer.Option(False, "--json")) -> None:
        typer.echo(f"{component} {as_json}")
        raise typer.Exit(1)

    part.__name__ = command
    module = types.ModuleType(f"peercore.cli.{command}")
    setattr(module, command, part)
    monkeypatch.setitem(sys.modules, module.__name__, module)
    assert call(command, "--json", "--component", "rate_limiter") == 1
    assert capsys.readouterr().out == "rate_limiter True\n"


def test_help_imports_no_part():
    code = (
        "import sys; from peercore.cli import app; from typer.testing import CliRunner; "
        "assert CliRunner().invoke(app.app, ['--help']).exit_code == 0; "
        "parts = {'peercore.cli.bench', 'peercore.cli.demo', 'peercore.cli.queue', 'peercore._core'}; "
        "print(sorted(parts & set(sys.modules)))"
    )
    assert python("-c", code).stdout == "[]\n"


def test_run_is_a_command_of_the_application_too(capsys):
    from typer.testing import CliRunner

    app = importlib.import_module("peercore.cli.app").app
    assert CliRunner().invoke(app, ["run", "--help"]).exit_code == 0
    assert CliRunner().invoke(app, ["run", "--nonsense"]).exit_code == 2


def test_the_installed_command_is_the_same_program():
    (command,) = importlib.metadata.entry_points(group="console_scripts", name="peercore")
    assert command.load() is cli.main


@pytest.mark.integration
def test_module_runs_as_a_program():
    assert python("-m", "peercore", "--version").stdout.strip() == peercore.__version__
