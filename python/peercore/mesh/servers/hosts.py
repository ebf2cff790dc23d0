"""Recognizes the MCP host that a configuration file belongs to, from the file's path.

Hosts use similar JSON, but differ in the unit of timeouts, the syntax of variables, and the other files in which a
user can disable servers. The contents do not identify the host, so `read_config` asks `dialect_of`.
"""

from __future__ import annotations

import math
import os
import pwd
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from peercore.base.platform.paths import CLAUDE_CODE_FOLDER, GEMINI_FOLDER, VS_CODE_CONFIG

_GLOBAL_FILE_NAMES = ("claude_desktop_config.json", "cline_mcp_settings.json")


class Dialect(NamedTuple):
    """How one file is read."""

    workspace: Path  # the base of relative paths, and the value of ${workspaceFolder}
    is_global: bool = False  # the file belongs to no project; a host would use the open one, but a member has none
    settings: Sequence[Path] = ()  # the host's other files, which may switch off what this one lists
    policies: Sequence[Path] = ()  # the directories of Gemini CLI's policy files, which may deny tools too
    milliseconds_from: float = math.inf  # a `timeout` of at least this is in milliseconds
    has_bare_variables: bool = False  # $NAME
    has_file_variables: bool = False  # ${file:PATH}


def dialect_of(path: Path) -> Dialect:
    """Return the dialect for a path or its symlink target. An unknown location gets peercore's own defaults."""
    real = Path(os.path.realpath(path))
    homes = list(dict.fromkeys([Path(os.path.expanduser("~")), *_homes_of_owners(path), *_homes_of_owners(real)]))
    dialect = _known_dialect(path, homes) or _known_dialect(real, homes) or Dialect(path.parent)
    holds_home = any(Path(os.path.realpath(each)).is_relative_to(os.path.realpath(dialect.workspace)) for each in homes)
    return dialect._replace(is_global=dialect.is_global or holds_home)


def _homes_of_owners(path: Path) -> Iterator[Path]:
    """Yield the home directories whose settings may apply to a file, since a service may read another user's file.

    These are the home that contains the file, and the home of its owner if that is another user.
    """
    with suppress(OSError):  # which reading the file reports
        owners = [each.stat().st_uid for each in (path, *path.parents)]
        for owner in set(owners):
            with suppress(KeyError):
                home = Path(os.path.realpath(pwd.getpwuid(owner).pw_dir))
                is_foreign_owner = owner == owners[0] and owner != os.geteuid()
                if path.is_relative_to(home) or (is_foreign_owner and os.access(home, os.X_OK)):
                    yield home


def _path_from_environment(variable: str) -> list[Path]:
    """Return the path in an environment variable as a list of one, or an empty list if it is unset."""
    return [Path(os.path.abspath(os.path.expanduser(value)))] if (value := os.environ.get(variable)) else []


def _join_all(folders: list[Path], *names: str) -> list[Path]:
    return [folder / name for folder in folders for name in names]


def _known_dialect(path: Path, homes: list[Path]) -> Dialect | None:
    """Return the dialect of the host that keeps its configuration at this path, or None."""
    folder = path.parent
    project = path.parent.parent
    configs = _join_all(homes, ".config") + _path_from_environment("XDG_CONFIG_HOME")

    # Claude Code
    if path.name in (".mcp.json", ".claude.json") or folder == CLAUDE_CODE_FOLDER:
        custom_dirs = _path_from_environment("CLAUDE_CONFIG_DIR")
        if path.name == ".claude.json" and folder not in homes:
            custom_dirs.append(folder)
        settings = _join_all(
            _join_all([folder, *homes], ".claude") + custom_dirs, "settings.json", "settings.local.json"
        )
        settings += [*_join_all(homes + custom_dirs, ".claude.json"), CLAUDE_CODE_FOLDER / "managed-settings.json"]
        # Claude Code ignores a timeout below 1000, so that one was written for peercore.
        return Dialect(folder, is_global=path.name != ".mcp.json", settings=settings, milliseconds_from=1000)

    # Gemini CLI
    gemini_system_files = [GEMINI_FOLDER / "settings.json", *_path_from_environment("GEMINI_CLI_SYSTEM_SETTINGS_PATH")]
    if (path.name, folder.name) == ("settings.json", ".gemini") or path in gemini_system_files:
        settings = [*_join_all(homes, ".gemini/settings.json"), *gemini_system_files]
        settings += _join_all([folder, *_join_all(homes, ".gemini")], "mcp-server-enablement.json")
        policies = _join_all([folder, *_join_all(homes, ".gemini"), GEMINI_FOLDER], "policies")
        is_global = path in gemini_system_files
        return Dialect(project, is_global, settings, policies, milliseconds_from=0, has_bare_variables=True)

    # Cursor
    if folder.name == ".cursor":
        slug = re.sub("[^A-Za-z0-9]+", "-", os.path.realpath(project)).strip("-")
        own = [folder, *_join_all(homes, ".cursor"), *_join_all(configs, "cursor")]
        settings = _join_all(own, "cli-config.json", f"projects/{slug[:255]}/mcp-disabled.json")
        return Dialect(project, settings=[folder / "cli.json", *settings])

    # VS Code: a workspace's file, or a user's or profile's
    if folder.name == ".vscode":
        users = _join_all(list(dict.fromkeys(_join_all(homes, VS_CODE_CONFIG) + configs)), "Code/User")
        return Dialect(project, settings=_join_all([folder, *users], "settings.json"))
    user = project.parent if project.name == "profiles" else folder
    if user.name == "User" and user.parent.name.startswith(("Code", "VSCodium")):
        return Dialect(folder, is_global=True, settings=_join_all([folder, user], "settings.json"))

    # Windsurf
    if path.name == "mcp_config.json" and ".codeium" in (folder.name, project.name):
        return Dialect(folder, is_global=True, has_file_variables=True)

    # Roo Code
    if folder.name == ".roo":
        return Dialect(project)

    # Claude Desktop, Cline, and other extensions of VS Code
    belongs_to_extension = "globalStorage" in folder.parts
    if path.name in _GLOBAL_FILE_NAMES or belongs_to_extension:
        return Dialect(folder, is_global=True)
    return None
