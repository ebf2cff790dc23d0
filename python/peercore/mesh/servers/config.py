"""Reads the configuration file of an MCP host: Claude Desktop's, Cursor's or VS Code's."""

from __future__ import annotations

import os
import re
import shlex
import shutil
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from peercore.agents.host import check_agent_name
from peercore.agents.launch import INHERITED
from peercore.base.text_files import read_text
from peercore.mesh.servers.masking import Mask, secrets_in, secrets_in_url
from peercore.mesh.servers.syntax import Document, read_variables

_MAX_FILE_BYTES = 16 << 20
_VARIABLE = re.compile(r"\$\{((?:[^{}]|\{[^{}]*\})*)\}")
_CONNECT = re.compile(r"\bpeercore\S* +mesh +connect\b")
_TYPES = {"": "", "stdio": "stdio", "http": "http", "streamablehttp": "http", "sse": "sse", "a2a": "a2a"}
_SCALAR = (str, int, float)


def _is_list(value: object, of: type | tuple[type, ...] = str) -> bool:
    return isinstance(value, list) and all(isinstance(each, of) for each in value)


def _is_table(value: object) -> bool:
    return isinstance(value, dict) and _is_list([each for each in value.values() if each is not None], _SCALAR)


def _is_seconds(value: object) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool) and 0 < value < 1e12


_EXPECTED: list[tuple[tuple[str, ...], str, Callable[[object], bool]]] = [
    (("type", "command", "cwd", "envFile", "url"), "a string", lambda value: isinstance(value, str)),
    (("disabled", "shared", "spread", "roots"), "true or false", lambda value: isinstance(value, bool)),
    (("args",), "a list of strings", lambda value: _is_list(value, _SCALAR)),
    (("allow", "tools"), "a list of names", _is_list),
    (("env", "headers"), "an object of strings or numbers", _is_table),
    (("timeout", "start_timeout"), "a number of seconds above 0", _is_seconds),
]


@dataclass(repr=False)
class Entry:
    """One server, with its variables replaced. `type` is "stdio", "http", "sse", "a2a", or "" for any MCP over HTTP."""

    type: str = ""
    command: list[str] = field(default_factory=list)
    env: dict[str, str] = field(default_factory=dict)
    cwd: str | None = None
    url: str = ""
    headers: dict[str, str] = field(default_factory=dict)
    allow: list[str] | None = None
    tools: list[str] | None = None
    timeout: float | None = None
    start_timeout: float | None = None
    shared: bool = False
    spread: bool = False
    roots: bool = False
    secrets: set[str] = field(default_factory=set)


def read_config(path: Path) -> tuple[dict[str, Entry], dict[str, str]]:
    """Return the entries by their agents' names, and why others are left out. Raises OSError, ValueError."""
    try:
        listed = list(_enabled_in(Document(read_text(path, _MAX_FILE_BYTES))))
    except ValueError as error:
        raise ValueError(f"{path}: {error}") from None
    workspace = path.parent.parent if path.parent.name in (".vscode", ".cursor") else path.parent
    entries: dict[str, Entry] = {}
    left_out = {}
    for title, given in listed:
        try:
            check_agent_name(name := re.sub("[/:]", "_", title))
            if name in entries:
                raise ValueError(f"an earlier entry has the name {name!r}")
            entries[name] = _EntryReader(given, workspace).read()
        except _BadEnvFile:
            raise
        except ValueError as cause:
            left_out[title] = str(cause)
    return entries, left_out


class _BadEnvFile(ValueError):
    """Refuses the whole configuration, so that a slip in editing stops no running server."""


def _enabled_in(document: Document) -> Iterator[tuple[str, dict[str, Any]]]:
    top = document.value if isinstance(document.value, dict) else {}
    if isinstance(top.get("mcp"), dict):  # VS Code's settings.json
        top = top["mcp"] | top
    if not (sections := [key for key in ("mcpServers", "servers") if key in top]):
        raise document.error('expected an object with "mcpServers" or "servers"')
    for section in sections:
        if not isinstance(top[section], dict):
            raise document.error(f'"{section}" must be an object with an entry for each server', section)
        for title, given in top[section].items():
            if not isinstance(given, dict):
                raise document.error(f"the entry {title!r} must be an object", section, title)
            if given.get("disabled") is not True:
                _check_types(document, section, title, given)
                yield title, {key: value for key, value in given.items() if value is not None}


def _check_types(document: Document, section: str, title: str, given: dict[str, Any]) -> None:
    for keys, expected, is_valid in _EXPECTED:
        for key in keys:
            if given.get(key) is not None and not is_valid(given[key]):
                raise document.error(f'"{key}" of {title!r} must be {expected}', section, title, key)


class _EntryReader:
    """Makes an `Entry`. Its methods raise ValueError with the cause for leaving the entry out."""

    def __init__(self, given: dict[str, Any], workspace: Path) -> None:
        own_keys = ("allow", "tools", "timeout", "start_timeout", "shared", "spread", "roots")
        self._entry = Entry(**{key: given[key] for key in own_keys if key in given})
        self._given, self._workspace = given, workspace
        self._built_in = {"userHome": os.path.expanduser("~"), "pathSeparator": os.sep, "/": os.sep}
        self._built_in |= {"workspaceFolder": str(workspace), "workspaceFolderBasename": workspace.name}

    def read(self) -> Entry:
        given, entry = self._given, self._entry
        if given.get("oauth", False) is not False or given.get("auth"):
            raise ValueError('it needs OAuth; give a token in "headers" instead')
        if given.get("sandboxEnabled", given.get("sandbox")):
            raise ValueError("it needs a sandbox")
        if (kind := _TYPES.get(re.sub("[-_]", "", given.get("type", "")).lower())) is None:
            raise ValueError(f"its type {given['type']!r:.40} is not stdio, http, sse or a2a")
        entry.type = kind or ("" if given.get("url") and not given.get("command") else "stdio")
        if entry.type == "stdio":
            self._read_command()
        else:
            self._read_url()
        if "*" in (entry.tools or ()):
            entry.tools = None
        for name, value in (entry.env | entry.headers).items():
            self._note_secrets(name, value)
        return entry

    def _read_command(self) -> None:
        given, entry = self._given, self._entry
        if not (program := os.path.expanduser(self._expand(given.get("command", "")).strip())):
            raise ValueError('it has no "command"')
        entry.cwd = str(self._path(given.get("cwd", "")))
        is_line = " " in program and not (given.get("args") or shutil.which(os.path.join(entry.cwd, program)))
        words = shlex.split(program) if is_line else [program, *map(self._expand, given.get("args", ()))]
        entry.command = [os.path.expanduser(word) if word.startswith("~/") else word for word in words]
        if _CONNECT.search(" ".join(entry.command)):
            raise ValueError("it is `peercore mesh connect` itself")
        entry.env = (self._read_env_file() if given.get("envFile") else {}) | self._table("env")
        if not all(re.fullmatch(r"[^=\0]+", name) for name in entry.env):
            raise ValueError('a name in "env" is empty or has a "="')
        entry.secrets.update(secret for word in entry.command if "://" in word for secret in secrets_in_url(word))

    def _read_env_file(self) -> dict[str, str]:
        path = self._path(self._given["envFile"])
        shown = Mask(self._entry.secrets)(str(path))
        try:
            return read_variables(read_text(path, _MAX_FILE_BYTES))
        except OSError as error:
            raise ValueError(f"its envFile {shown} cannot be read: {error.strerror}") from None
        except ValueError as error:
            raise _BadEnvFile(f"{shown}: {error}") from None

    def _read_url(self) -> None:
        entry = self._entry
        entry.url = self._expand(self._given.get("url", "")).strip()
        if not _is_http(entry.url):
            raise ValueError('its "url" must be like https://host/mcp')
        entry.secrets.update(secrets_in_url(entry.url))
        entry.headers = {name: value.strip() for name, value in self._table("headers").items()}
        for name, value in entry.headers.items():
            if not re.fullmatch(r"[\w.-]+", name, re.ASCII) or not (value.isascii() and value.isprintable()):
                raise ValueError('one of its "headers" has a character that HTTP does not allow')

    def _path(self, given: str) -> Path:
        return self._workspace / os.path.expanduser(self._expand(given))

    def _table(self, key: str) -> dict[str, str]:
        return {name: self._expand(value) for name, value in self._given.get(key, {}).items() if value is not None}

    def _expand(self, value: object) -> str:
        text = str(value).lower() if isinstance(value, bool) else str(value)
        if re.search(r"[\0\ud800-\udfff]", text):
            raise ValueError("a value has a null character or half a surrogate pair")
        return _VARIABLE.sub(lambda found: self._variable(found[1]), text)

    def _variable(self, expression: str) -> str:
        if expression in self._built_in:
            return self._built_in[expression]
        name, has_default, default = expression.removeprefix("env:").partition(":-")
        if ":" in name:
            raise ValueError(f"it needs ${{{name}}}, which only its host can give; use ${{env:NAME}}")
        if has_default and not os.environ.get(name):
            return self._expand(default)
        if name not in os.environ:
            raise ValueError(f"it needs the variable {name}, which is not set")
        self._note_secrets(name, os.environ[name])
        return os.environ[name]

    def _note_secrets(self, name: str, value: str) -> None:
        if name not in INHERITED:
            self._entry.secrets.update(secrets_in(name, value))


def _is_http(text: str) -> bool:
    with suppress(ValueError):
        url = urlsplit(text)
        return url.scheme in ("http", "https") and bool(url.hostname) and url.port != 0 and text.isprintable()
    return False
