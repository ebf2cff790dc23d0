"""What the place of a configuration file says about its MCP host, and so about how to read it."""

from __future__ import annotations

import math
import os
import pwd
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

_CLAUDE_CODE_FOLDER = Path("/etc/claude-code")
_GEMINI_FOLDER = Path("/etc/gemini-cli")
_FILES_OF_NO_PROJECT = ("claude_desktop_config.json", "cline_mcp_settings.json")


class Dialect(NamedTuple):
    """How one file is read."""

    workspace: Path
    is_global: bool = False  # the host takes the open project as the workspace, and a member has none
    settings: Sequence[Path] = ()  # the host's other files, which may switch off what this one lists
    milliseconds_from: float = math.inf  # a `timeout` of at least this is in milliseconds
    has_bare_variables: bool = False  # $NAME
    has_file_variables: bool = False  # ${file:PATH}


def dialect_of(path: Path) -> Dialect:
    """Return the dialect of the host whose usual place this is, or links to. Elsewhere it is peercore's own."""
    real = Path(os.path.realpath(path))
    homes = list(dict.fromkeys([Path(os.path.expanduser("~")), *_homes_of_owners(path), *_homes_of_owners(real)]))
    dialect = _usual(path, homes) or _usual(real, homes) or Dialect(path.parent)
    holds_home = any(Path(os.path.realpath(each)).is_relative_to(os.path.realpath(dialect.workspace)) for each in homes)
    return dialect._replace(is_global=dialect.is_global or holds_home)


def _homes_of_owners(path: Path) -> Iterator[Path]:
    """Yield the home in which a file lies, and that of another user who owns it. A service may read such a file."""
    with suppress(OSError):  # which reading the file reports
        owners = [each.stat().st_uid for each in (path, *path.parents)]
        for owner in set(owners):
            with suppress(KeyError):
                home = Path(os.path.realpath(pwd.getpwuid(owner).pw_dir))
                if path.is_relative_to(home) or (owner == owners[0] != os.geteuid() and os.access(home, os.X_OK)):
                    yield home


def _named_by(variable: str) -> list[Path]:
    return [Path(os.path.abspath(os.path.expanduser(value)))] if (value := os.environ.get(variable)) else []


def _below(folders: list[Path], *names: str) -> list[Path]:
    return [folder / name for folder in folders for name in names]


def _usual(path: Path, homes: list[Path]) -> Dialect | None:
    folder = path.parent
    project = path.parent.parent
    configs = _below(homes, ".config") + _named_by("XDG_CONFIG_HOME")
    if path.name in (".mcp.json", ".claude.json") or folder == _CLAUDE_CODE_FOLDER:
        moved = _named_by("CLAUDE_CONFIG_DIR") + [folder] * (path.name == ".claude.json" and folder not in homes)
        settings = _below(_below([folder, *homes], ".claude") + moved, "settings.json", "settings.local.json")
        settings += [*_below(homes + moved, ".claude.json"), _CLAUDE_CODE_FOLDER / "managed-settings.json"]
        # Claude Code ignores a timeout below 1000, so that one was written for peercore.
        return Dialect(folder, path.name != ".mcp.json", settings, milliseconds_from=1000)
    of_system = [_GEMINI_FOLDER / "settings.json", *_named_by("GEMINI_CLI_SYSTEM_SETTINGS_PATH")]
    if (path.name, folder.name) == ("settings.json", ".gemini") or path in of_system:
        settings = [*_below(homes, ".gemini/settings.json"), *of_system]
        settings += _below([folder, *_below(homes, ".gemini")], "mcp-server-enablement.json")
        return Dialect(project, path in of_system, settings, milliseconds_from=0, has_bare_variables=True)
    if folder.name == ".cursor":
        slug = re.sub("[^A-Za-z0-9]+", "-", os.path.realpath(project)).strip("-")
        own = [folder, *_below(homes, ".cursor"), *_below(configs, "cursor")]
        settings = _below(own, "cli-config.json", f"projects/{slug[:255]}/mcp-disabled.json")
        return Dialect(project, settings=[folder / "cli.json", *settings])
    if folder.name == ".vscode":
        return Dialect(project, settings=_below([folder, *_below(configs, "Code/User")], "settings.json"))
    user = project.parent if project.name == "profiles" else folder
    if user.name == "User" and user.parent.name.startswith(("Code", "VSCodium")):
        return Dialect(folder, True, _below([folder, user], "settings.json"))
    if path.name == "mcp_config.json" and ".codeium" in (folder.name, project.name):
        return Dialect(folder, True, has_file_variables=True)
    if folder.name == ".roo":
        return Dialect(project)
    is_of_an_extension = "globalStorage" in folder.parts
    return Dialect(folder, True) if path.name in _FILES_OF_NO_PROJECT or is_of_an_extension else None
