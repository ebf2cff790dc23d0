"""What the place of a configuration file says about its MCP host, and so about how to read it."""

from __future__ import annotations

import math
import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

_CLAUDE_CODE_FOLDER, _GEMINI_FOLDER = Path("/etc/claude-code"), Path("/etc/gemini-cli")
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
    home = Path(os.path.expanduser("~"))
    dialect = _usual(path, home) or _usual(Path(os.path.realpath(path)), home) or Dialect(path.parent)
    holds_home = Path(os.path.realpath(home)).is_relative_to(os.path.realpath(dialect.workspace))
    return dialect._replace(is_global=dialect.is_global or holds_home)


def _usual(path: Path, home: Path) -> Dialect | None:
    folder, project = path.parent, path.parent.parent
    if path.name in (".mcp.json", ".claude.json") or folder == _CLAUDE_CODE_FOLDER:
        own = [each / ".claude" / name for each in (folder, home) for name in ("settings.json", "settings.local.json")]
        settings = [*own, home / ".claude.json", _CLAUDE_CODE_FOLDER / "managed-settings.json"]
        # Claude Code ignores a timeout below 1000, so that one was written for peercore.
        return Dialect(folder, folder == _CLAUDE_CODE_FOLDER, settings, milliseconds_from=1000)
    if path.name == "settings.json" and (folder.name == ".gemini" or folder == _GEMINI_FOLDER):
        settings = [home / ".gemini" / name for name in ("settings.json", "mcp-server-enablement.json")]
        settings.append(_GEMINI_FOLDER / "settings.json")
        return Dialect(project, folder == _GEMINI_FOLDER, settings, milliseconds_from=0, has_bare_variables=True)
    if folder.name == ".cursor":
        slug = re.sub("[^A-Za-z0-9]+", "-", os.path.realpath(project)).strip("-")
        own = [home / ".cursor/cli-config.json", home / ".cursor/projects" / slug[:255] / "mcp-disabled.json"]
        return Dialect(project, settings=[folder / "cli.json", *own])
    if folder.name == ".vscode":
        return Dialect(project, settings=[folder / "settings.json", home / ".config/Code/User/settings.json"])
    if folder.name == "User" and project.name.startswith(("Code", "VSCodium")):
        return Dialect(folder, True, [folder / "settings.json"])
    if path.name == "mcp_config.json" and ".codeium" in (folder.name, project.name):
        return Dialect(folder, True, has_file_variables=True)
    if folder.name == ".roo":
        return Dialect(project)
    is_of_an_extension = "globalStorage" in folder.parts
    return Dialect(folder, True) if path.name in _FILES_OF_NO_PROJECT or is_of_an_extension else None
