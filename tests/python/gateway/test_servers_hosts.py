"""The files of each MCP host: what they switch off stays off, and a host's dialect counts only at its place."""

import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from peercore.mesh.servers.config import read_config

SAMPLES = Path(__file__).with_name("hosts")
TOOLS = ["read", "delete", "move"]
SERVERS = {"files": {"command": "x", "args": ["y"]}, "wiki": {"url": "https://wiki.example/mcp"}}


@pytest.fixture(autouse=True)
def put(tmp_path, monkeypatch):
    """Return a function that writes a file below a home folder: a sample by its name, or a value as JSON."""

    def put(place, content):
        (path := tmp_path / place).parent.mkdir(parents=True, exist_ok=True)
        path.write_text((SAMPLES / f"{content}.jsonc").read_text() if isinstance(content, str) else json.dumps(content))
        return path

    monkeypatch.setenv("HOME", str(tmp_path))
    for name in ("CLAUDE_CONFIG_DIR", "GEMINI_CLI_SYSTEM_SETTINGS_PATH", "XDG_CONFIG_HOME"):
        monkeypatch.setenv(name, str(tmp_path / name))
    monkeypatch.setenv("WIKI_TOKEN", "t0ken")
    for name in ("CLAUDE_CODE_FOLDER", "GEMINI_FOLDER"):
        monkeypatch.setattr(f"peercore.mesh.servers.hosts.{name}", tmp_path / "etc" / name)
    (tmp_path / "wiki_token").write_text("t0ken\n")
    return put


def offered(path):
    return {name: list(filter(entry.offers, TOOLS)) for name, entry in read_config(path)[0].items()}


@pytest.mark.parametrize(
    ("files", "tools", "timeout"),
    [
        ({".config/Claude/claude_desktop_config.json": "claude_desktop"}, TOOLS, None),
        ({"p/.mcp.json": "claude_code", "p/.claude/settings.local.json": "claude_code_settings"}, ["read", "move"], 90),
        ({"p/.cursor/mcp.json": "cursor", "p/.cursor/cli.json": "cursor_cli"}, ["read", "move"], None),
        ({"p/.vscode/mcp.json": "vs_code"}, TOOLS, None),
        ({".codeium/windsurf/mcp_config.json": "windsurf"}, ["read", "move"], None),
        ({"p/.gemini/settings.json": "gemini_cli"}, ["read"], 90),
        ({"settings/cline_mcp_settings.json": "cline"}, TOOLS, 90),
        ({"p/.roo/mcp.json": "roo"}, ["read", "move"], 90),
    ],
)
def test_the_sample_of_each_host(put, tmp_path, files, tools, timeout):
    path, *_ = [put(*each) for each in files.items()]
    entries, _ = read_config(path)
    served, wiki = entries["files"], entries["wiki"]
    assert (list(entries), offered(path)["files"], served.timeout) == (["files", "wiki"], tools, timeout)
    assert served.command[1:] in ([], ["/srv/notes"], [str(tmp_path / "p")])
    assert served.warnings == wiki.warnings == []
    if wiki.command:
        assert wiki.command[-1] == "Authorization:Bearer of-the-entry"
    else:
        assert (wiki.url, wiki.headers) == ("https://wiki.example/mcp", {"Authorization": "Bearer t0ken"})


def test_elsewhere_the_switches_count_and_the_dialect_does_not(put, tmp_path):
    entries, _ = read_config(path := put("p/copy.json", "gemini_cli"))
    assert offered(path) == {"files": ["read"], "wiki": TOOLS}
    assert (entries["files"].timeout, entries["wiki"].headers) == (90000, {"Authorization": "Bearer $WIKI_TOKEN"})
    assert "only its host" in read_config(put("p/copy.json", "windsurf"))[1]["wiki"]
    (link := tmp_path / "link.json").symlink_to(put("p/.gemini/settings.json", "gemini_cli"))
    assert read_config(link)[0]["files"].timeout == 90


def test_what_was_not_meant_for_the_host_stays(put):
    entry = {"command": "x", "args": ["pa$sword", "$1"], "timeout": 30}
    assert read_config(put(".mcp.json", {"mcpServers": {"a": entry}}))[0]["a"].timeout == 30
    path = put(".gemini/settings.json", {"mcpServers": {"a": entry, "b": entry | {"env": {"KEY": "$UNSET"}}}})
    entries, left_out = read_config(path)
    assert (entries["a"].command, "UNSET" in left_out["b"]) == (["x", "pa$sword", "$1"], True)


@pytest.mark.parametrize(
    ("settings", "names"),
    [
        ({"mcp": {"allowed": []}}, []),
        ({"allowMCPServers": ["wiki"]}, ["wiki"]),
        ({"excludeMCPServers": ["files"]}, ["wiki"]),
        ({"admin": {"mcp": {"enabled": False}}}, []),
        ({"chat.mcp.access": "none"}, []),
        ({"chat.mcp.access": "all", "chat.mcp.apps.enabled": False, "enabledMcpjsonServers": []}, ["files", "wiki"]),
        ({"projects": {"/any": {"disabledMcpServers": ["files"]}}}, ["wiki"]),
        ({"deniedMcpServers": [{"serverCommand": ["x", "y"]}, {"serverUrl": "https://Wiki.example"}]}, []),
        ({"deniedMcpServers": [{"serverCommand": ["x"]}, {"serverUrl": "*://wiki.example/a*"}]}, ["files", "wiki"]),
        ({"allowedMcpServers": [{"serverName": "files"}, {"serverName": "wiki"}, {"serverCommand": ["z"]}]}, ["wiki"]),
        ({"allowedMcpServers": [{"serverUrl": "https://*mcp"}]}, []),
        ({"permissions": {"deny": ["mcp__*"]}}, []),
        ({"permissions": {"deny": ["mcp__files__*", "mcp__wik"]}}, ["wiki"]),
        ({"mcp": {"exluded": ["files"]}}, []),
        ({"mcp": {"blocked": ["files"]}}, []),
        ({"mcp.excluded": ["files"]}, []),
        ({"disabledMcpServer": ["files"]}, []),
        *(({key: []}, []) for key in ("allow", "allowed", "alow", "Allow", "tools", "blockedTools")),
        *(({key: ["files"]}, []) for key in ("deny", "exclude")),
        ({"enabled": False}, []),
        ({"chat.mcp.access": "registry"}, []),
        ({"permissions": {"ask": ["mcp__files", "Bash"], "allow": [], "defaultMode": "plan"}}, ["wiki"]),
        (
            {"name": "mine", "enabled": True, "disabled": False, "tools": {"allowed": []}, "agents": {}},
            ["files", "wiki"],
        ),
        (
            {"toolUsage": {}, "enabledPlugins": {}, "disableAllHooks": True, "includeCoAuthoredBy": False},
            ["files", "wiki"],
        ),
        ({"files.exclude": {}, "chat.cli.enabled": True, "chat.mcp.ui.enabled": False}, ["files", "wiki"]),
    ],
)
def test_a_setting_switches_servers_off_with_the_cause(put, settings, names):
    entries, left_out = read_config(put("p/any.json", settings | {"mcpServers": SERVERS}))
    assert (list(entries), sorted([*entries, *left_out])) == (names, list(SERVERS))
    assert all(next(iter(settings)) in cause or "project" in cause for cause in left_out.values())


@pytest.mark.parametrize(
    "settings",
    [
        {"excludeTools": ["delete"]},
        {"tools": {"exclude": ["my.files__delete", "other__read"]}},
        {"permissions": {"deny": ["mcp__my_files__delete", "read", "mcp__my_files_2__read"]}},
        {"permissions": {"deny": ["mcp__*__del*"]}},
    ],
)
def test_a_setting_switches_a_tool_off(put, settings):
    path = put("p/any.json", settings | {"mcpServers": {"my.files": SERVERS["files"]}})
    assert offered(path) == {"my.files": ["read", "move"]}


def test_the_hosts_other_files_count(put, tmp_path):
    projects = {str(tmp_path / "p"): {"disabledMcpServers": ["files"]}, "/other": {"disabledMcpServers": ["wiki"]}}
    slug = "-".join("".join(each if each.isalnum() else " " for each in str(tmp_path / "p")).split())
    for place, other, content in [
        ("p/.mcp.json", ".claude.json", {"projects": projects}),
        ("p/.gemini/settings.json", ".gemini/mcp-server-enablement.json", {"files": {"enabled": False}}),
        ("p/.cursor/mcp.json", f".cursor/projects/{slug}/mcp-disabled.json", ["files"]),
    ]:
        path, settings = put(place, {"mcpServers": SERVERS}), put(other, content)
        entries, left_out = read_config(path)
        assert (list(entries), str(settings) in left_out["files"]) == (["wiki"], True)
        settings.write_text("{")
        with pytest.raises(ValueError, match=f"{settings.name}: line 1"):
            read_config(path)


@pytest.mark.parametrize("settings", [{"mcp": {"excluded": "files"}}, {"deniedMcpServers": [{"command": "x"}]}])
def test_a_switch_that_cannot_be_read_refuses_the_file(put, settings):
    with pytest.raises(ValueError, match="must be a list"):
        read_config(put("p/any.json", settings | {"mcpServers": SERVERS}))


@pytest.mark.parametrize("place", [".cursor/mcp.json", "mcp.json", "home/mcp.json", ".config/Code/User/mcp.json"])
def test_the_workspace_is_never_the_home_folder(put, tmp_path, place):
    (tmp_path / "home").symlink_to(tmp_path)
    entries, left_out = read_config(put(place, "cursor"))
    assert (list(entries), "home directory" in left_out["files"]) == (["wiki", "shell"], True)


@pytest.mark.parametrize(
    ("place", "other"),
    [
        ("p/.mcp.json", "CLAUDE_CONFIG_DIR/settings.json"),
        ("moved/.claude.json", "moved/settings.json"),
        ("p/.gemini/settings.json", "GEMINI_CLI_SYSTEM_SETTINGS_PATH"),
        ("p/.vscode/mcp.json", "XDG_CONFIG_HOME/Code/User/settings.json"),
        ("c/Code/User/profiles/1/mcp.json", "c/Code/User/profiles/1/settings.json"),
    ],
)
@pytest.mark.parametrize(("key", "names"), [("disabledMcpjsonServers", ["wiki"]), ("disabledMcpJsonServers", [])])
def test_settings_count_wherever_the_host_has_them(put, place, other, key, names):
    put(other, {key: ["files"]})
    assert list(offered(put(place, {"mcpServers": SERVERS}))) == names


@pytest.mark.parametrize("project", ["ann/p", "srv"])
def test_the_home_of_the_files_owner_counts(put, tmp_path, monkeypatch, project):
    monkeypatch.setenv("HOME", str(tmp_path / "service"))
    monkeypatch.setattr("os.geteuid", lambda: -1)
    monkeypatch.setattr("pwd.getpwuid", lambda _: SimpleNamespace(pw_dir=tmp_path / "ann"))
    put("ann/.claude/settings.json", {"disabledMcpjsonServers": ["files"]})
    assert list(offered(put(f"{project}/.mcp.json", {"mcpServers": SERVERS}))) == ["wiki"]
    assert "home directory" in read_config(put("ann/.cursor/mcp.json", "cursor"))[1]["files"]


@pytest.mark.parametrize("word", [".", "./", "..", "${UNSET:-.}", "--root=.", ".:/data"])
def test_a_dot_is_never_the_home_folder(put, word):
    entry = {"command": "x", "args": [word]}
    servers = {"mcpServers": {"a": entry, "b": entry | {"cwd": "p/q"}, "c": {"command": "./x", "args": ["./notes"]}}}
    assert list(offered(put(".cursor/mcp.json", servers))) == ["b", "c"]
    assert list(offered(put("p/q/.cursor/mcp.json", servers))) == ["a", "b", "c"]


def test_the_servers_of_single_projects_are_left_out_with_the_cause(put):
    entries, left_out = read_config(
        put(".claude.json", {"mcpServers": {}, "projects": {"/p": {"mcpServers": SERVERS}}})
    )
    assert (entries, list(left_out)) == ({}, ["files for /p", "wiki for /p"])


def put_policy(path, rule):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"[[rule]]\npriority = 100\n{rule.replace('; ', '\n')}\n")


@pytest.mark.parametrize(
    ("rule", "files", "wiki"),
    [
        ('decision = "deny"; mcpName = "files"; toolName = "delete"', ["read", "move"], TOOLS),
        ('decision = "ask_user"; mcpName = "*"; toolName = ["delete", "move"]', ["read"], ["read"]),
        ('decision = "deny"; toolName = "mcp_files_move"; argsPattern = "etc"', ["read", "delete"], TOOLS),
        ('decision = "deny"; toolName = "*__delete"', ["read", "move"], ["read", "move"]),
        ('decision = "deny"; mcpName = "files"', None, TOOLS),
        ('decision = "deny"; toolName = "mcp_*"', None, None),
        ('decision = "deny"', None, None),
        ('decision = "deny"; mcpName = "file"', TOOLS, TOOLS),
        ('decision = "deny"; commandPrefix = "rm"', TOOLS, TOOLS),
        ('decision = "allow"; mcpName = "files"', TOOLS, TOOLS),
    ],
)
def test_a_gemini_policy_counts_as_tools_exclude(put, tmp_path, rule, files, wiki):
    put_policy(tmp_path / ".gemini/policies/rules.toml", rule)
    served = offered(put("p/.gemini/settings.json", {"mcpServers": SERVERS}))
    assert (served.get("files"), served.get("wiki")) == (files, wiki)
    assert offered(put("p/mesh.json", {"mcpServers": SERVERS})) == {"files": TOOLS, "wiki": TOOLS}


@pytest.mark.parametrize(
    "place", ["p/.gemini/policies/a.toml", "etc/GEMINI_FOLDER/policies/a.toml", "named/a.toml", "p/admin.toml"]
)
def test_gemini_policies_are_found_in_each_place(put, tmp_path, place):
    put_policy(tmp_path / place, 'decision = "deny"; mcpName = "files"')
    put(".gemini/settings.json", {"policyPaths": ["~/named"]})
    path = put("p/.gemini/settings.json", {"mcpServers": SERVERS, "adminPolicyPaths": ["admin.toml"]})
    assert read_config(path)[1] == {"files": f"it is disabled by a rule in {tmp_path / place}"}


@pytest.mark.parametrize("text", ["[[rule]", "[[rules]]", '[rule]\ndecision = "deny"', "[[rule]]\ntoolName = 7"])
def test_a_malformed_gemini_policy_is_not_ignored(put, tmp_path, text):
    put(".gemini/policies/rules.toml", None).write_text(text)
    with pytest.raises(ValueError, match=r"rules\.toml: "):
        read_config(put(".gemini/settings.json", {"mcpServers": SERVERS}))
