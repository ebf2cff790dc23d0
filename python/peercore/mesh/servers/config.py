"""Reads the configuration file of an MCP host, such as Claude Code, Cursor or VS Code.

Hosts differ in their keys, variables and units. `read_config` normalizes each server into an `Entry` for `Servers`.
Invalid syntax or a value of the wrong type rejects the whole file. A server that is unsupported, or whose
restrictions may be misspelled, is only left out, with a reason.

A server's *title* is its key in the file. Its agent's name is the title with "/" and ":" replaced.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from peercore.agents.host import check_agent_name
from peercore.agents.masking import INHERITED, Mask, secrets_in, secrets_in_command, secrets_in_url
from peercore.base.text_files import read_text
from peercore.mesh.servers.hosts import Dialect, dialect_of
from peercore.mesh.servers.switches import RESTRICTING, Policy, Switches, is_denied, misspelt, seems_to_restrict
from peercore.mesh.servers.syntax import Document, read_variables

_MAX_FILE_BYTES = 16 << 20
# Matches ${expression}, which may contain one level of nested braces, or $NAME.
_VARIABLE = re.compile(r"\$\{(?P<expression>(?:[^{}]|\{[^{}]*\})*)\}|\$(?P<bare>[A-Za-z_]\w*)")
_REFERENCE = re.compile(r"\$\{[^{}]*\}")
_CONNECT = re.compile(r"\bpeercore\S* +mesh +connect\b")
_TYPES = {"": "", "stdio": "stdio", "http": "http", "streamablehttp": "http", "sse": "sse", "a2a": "a2a"}
_SCALAR = (str, int, float)
_URL_KEYS = ("httpUrl", "serverUrl", "url")
_DOTS = re.compile(r"(?:^|=)(\.[./]*)(?:$|:)")  # a path such as "." or "../..", alone or after "="
_TILDE = re.compile(r"(?:^|=)~(?:$|/)")
_HOST_KEYS = (
    *("alwaysAllow", "autoApprove", "trust", "alwaysLoad", "watchPaths", "dev", "gallery", "version", "description"),
    *("name", "oauth", "auth", "sandbox", "sandboxEnabled"),
)
"""The other keys that hosts use. They need no warning."""


def _is_list(value: object, of: type | tuple[type, ...] = str) -> bool:
    return isinstance(value, list) and all(isinstance(each, of) for each in value)


def _is_scalar_mapping(value: object) -> bool:
    return isinstance(value, dict) and _is_list([each for each in value.values() if each is not None], _SCALAR)


def _is_seconds(value: object) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool) and 0 < value < 1e12


# Each row has the keys, the description for error messages, and the check of their values.
_EXPECTED_TYPES: list[tuple[tuple[str, ...], str, Callable[[object], bool]]] = [
    (("type", "transportType", "command", "cwd", "envFile", *_URL_KEYS), "a string", lambda value: type(value) is str),
    (("disabled", "enabled", "shared", "spread", "roots"), "true or false", lambda value: isinstance(value, bool)),
    (("args",), "a list of strings", lambda value: _is_list(value, _SCALAR)),
    (("allow", "tools", "includeTools", "excludeTools", "disabledTools"), "a list of names", _is_list),
    (("env", "headers"), "an object of strings or numbers", _is_scalar_mapping),
    (("timeout", "start_timeout"), "a number of seconds above 0", _is_seconds),
]
_KNOWN_KEYS = (*_HOST_KEYS, *(key for keys, _, _ in _EXPECTED_TYPES for key in keys))


@dataclass(repr=False)
class Entry:
    """One server, with its variables replaced. `type` is "stdio", "http", "sse", "a2a", or "" for any MCP over HTTP."""

    type: str = ""
    command: list[str] = field(default_factory=list)
    env: dict[str, str] = field(default_factory=dict)
    cwd: str | None = None
    url: str = ""
    headers: dict[str, str] = field(default_factory=dict)
    allow: list[str] | None = None  # the members that may call; None allows all
    tools: list[str] | None = None  # the allowed tools; None allows all
    timeout: float | None = None
    start_timeout: float | None = None
    shared: bool = False  # whether all sessions use one process
    spread: bool = False  # whether calls may be load balanced over equal agents on other members
    roots: bool = False  # whether a caller's MCP roots reach the server
    secrets: set[str] = field(default_factory=set)  # strings to redact from logs and errors
    denied_tools: set[str] = field(default_factory=set)  # patterns
    # The program's name for error messages; empty if it contains a variable, which may be a secret.
    program: str = ""
    # `Servers` restarts an agent when its entry changes, so the remaining fields are not compared.
    warnings: list[str] = field(default_factory=list, compare=False)
    # (old path, new path); see `http_rules`.
    redirects: set[tuple[str, str]] = field(default_factory=set, compare=False)
    # This member adds them to each request.
    own_headers: Callable[[], dict[str, str]] = field(default=dict, compare=False)

    @property
    def limits_tools(self) -> bool:
        """Whether some tools may be switched off."""
        return self.tools is not None or bool(self.denied_tools)

    def offers(self, tool: object) -> bool:
        """Return whether callers may see and call a tool.

        A non-string name is rejected, as it could evade the filter.
        """
        is_listed = self.tools is None or tool in self.tools
        return isinstance(tool, str) and is_listed and not is_denied(tool, self.denied_tools)


def read_config(path: Path, skips_unreadable: bool = False) -> tuple[dict[str, Entry], dict[str, str]]:
    """Return the entries by agent name, and the reason for each server that is left out. Raises OSError, ValueError.

    With `skips_unreadable`, the host's other settings files are ignored if they cannot be read.
    """
    dialect = dialect_of(path)
    try:
        document = _parse_cached(read_text(path, _MAX_FILE_BYTES))
        listed = list(_enabled_servers(document))
        own = Switches(path, document)
    except ValueError as error:
        raise ValueError(f"{path}: {error}") from None

    all_switches = [own, *_switches_of(dialect, skips_unreadable)]
    for switches in all_switches:
        if misspelling := switches.misspelling(is_served=switches is own):
            return {}, {title: misspelling for title, _ in listed}

    restrictions: list[Switches | Policy] = [*all_switches, *_policies_of(dialect, all_switches, skips_unreadable)]

    entries: dict[str, Entry] = {}
    left_out = dict.fromkeys(_project_servers(document), "it is meant for one project; move it to that one's .mcp.json")
    for title, given in listed:
        try:
            name = re.sub("[/:]", "_", title)
            check_agent_name(name)
            if name in entries:
                raise ValueError(f"an earlier entry has the name {name!r}")
            entry = _EntryReader(given, dialect).read()
            for each in restrictions:
                each.check(title, entry.command, entry.url)
                entry.denied_tools |= each.denied_tools(title)
            entries[name] = entry
        except ValueError as cause:
            left_out[title] = str(cause)
    return entries, left_out


@lru_cache(maxsize=16)
def _parse_cached(text: str) -> Document:
    """Parse a file's text. It is cached, because files are read every second, and Claude Code's may have megabytes."""
    return Document(text)


def _switches_of(dialect: Dialect, skips_unreadable: bool) -> Iterator[Switches]:
    """Yield the restrictions in the host's other settings files."""
    for path in dict.fromkeys(dialect.settings):
        with _reading_restrictions(path, skips_unreadable):
            if (text := read_text(path, _MAX_FILE_BYTES)).strip():
                yield Switches(path, _parse_cached(text), dialect.workspace)


def _policies_of(dialect: Dialect, settings: list[Switches], skips_unreadable: bool) -> Iterator[Policy]:
    """Yield Gemini CLI's policies: those in its own directories, and those that its `settings` name."""
    if not dialect.policies:
        return
    named = [os.path.expanduser(os.path.expandvars(path)) for each in settings for path in each.policy_paths]
    for place in dict.fromkeys([*dialect.policies, *(dialect.workspace / path for path in named)]):
        paths = []
        with _reading_restrictions(place, skips_unreadable):  # `glob` would take an unreadable directory for empty
            paths = [place] if place.is_file() else sorted(each for each in place.iterdir() if each.suffix == ".toml")
        for path in paths:
            with _reading_restrictions(path, skips_unreadable):
                yield Policy(path, read_text(path, _MAX_FILE_BYTES))


@contextmanager
def _reading_restrictions(path: Path, skips_unreadable: bool) -> Iterator[None]:
    """Skip a file that does not exist. An unreadable one raises, since it might forbid anything."""
    try:
        yield
    except FileNotFoundError, NotADirectoryError:
        pass
    except (OSError, ValueError) as error:
        if not skips_unreadable:
            raise error if isinstance(error, OSError) else ValueError(f"{path}: {error}") from None


def _project_servers(document: Document) -> Iterator[str]:
    """Yield the names of the servers that Claude Code keeps for single projects."""
    projects = document.value.get("projects")
    if not isinstance(projects, dict):
        return
    for folder, project in projects.items():
        match project:
            case {"mcpServers": dict(servers)}:
                yield from (f"{title} for {folder}" for title in servers)


def _enabled_servers(document: Document) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the title and the type-checked settings of each server that is not disabled. Raises ValueError."""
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
            if isinstance(given.get("transport"), dict):  # as Cline's command writes it
                given = given["transport"] | {key: value for key, value in given.items() if key != "transport"}
            if given.get("disabled") is not True and given.get("enabled") is not False:
                _check_types(document, section, title, given)
                yield title, {key: value for key, value in given.items() if value is not None}


def _check_types(document: Document, section: str, title: str, given: dict[str, Any]) -> None:
    for keys, expected, is_valid in _EXPECTED_TYPES:
        for key in keys:
            if given.get(key) is not None and not is_valid(given[key]):
                raise document.error(f'"{key}" of {title!r} must be {expected}', section, title, key)


class _EntryReader:
    """Makes an `Entry`. Its methods raise ValueError with the cause for leaving the entry out."""

    def __init__(self, given: dict[str, Any], dialect: Dialect) -> None:
        own_keys = ("allow", "tools", "timeout", "start_timeout", "shared", "spread", "roots")
        self._entry = Entry(**{key: given[key] for key in own_keys if key in given})
        self._given = given
        self._dialect = dialect
        workspace = dialect.workspace
        self._built_in = {"userHome": os.path.expanduser("~"), "pathSeparator": os.sep, "/": os.sep}
        self._built_in |= {"workspaceFolder": str(workspace), "workspaceFolderBasename": workspace.name}

    def read(self) -> Entry:
        given = self._given
        entry = self._entry
        self._check_keys()
        if given.get("oauth", False) is not False or given.get("auth"):
            raise ValueError('it needs OAuth; give a token in "headers", or run it through mcp-remote')
        if given.get("sandboxEnabled", given.get("sandbox")):
            raise ValueError("it needs a sandbox")

        stated = given.get("type") or given.get("transportType") or ("http" if given.get("httpUrl") else "")
        if (kind := _TYPES.get(re.sub("[-_]", "", stated).lower())) is None:
            raise ValueError(f"its type {stated!r:.40} is not stdio, http, sse or a2a")
        url_key = next(filter(given.get, _URL_KEYS), "url")
        if kind:
            entry.type = kind
        elif given.get(url_key) and not given.get("command"):
            entry.type = ""  # `HttpConnection` detects the transport
        else:
            entry.type = "stdio"

        if entry.type == "stdio":
            self._read_command()
        else:
            self._read_url(url_key)

        self._read_tools()
        if entry.timeout and entry.timeout >= self._dialect.milliseconds_from:
            entry.timeout /= 1000
        for name, value in (entry.env | entry.headers).items():
            self._note_secrets(name, value)
        return entry

    def _check_keys(self) -> None:
        """Reject an unknown key that may be meant as a restriction, and warn about other unknown keys."""
        for key in [key for key in self._given if key not in _KNOWN_KEYS]:
            if meant := misspelt(key, (*RESTRICTING, "sandboxEnabled"), _KNOWN_KEYS, 0.75):
                raise ValueError(f'its key {key!r:.100} looks like a misspelling of "{meant}"')
            if seems_to_restrict(key):
                raise ValueError(
                    f"its key {key!r:.100} looks like an access restriction, "
                    f"but only these are supported: {', '.join(RESTRICTING)}"
                )
            self._entry.warnings.append(f"its key {key!r:.100} is unknown, and is ignored")

    def _read_tools(self) -> None:
        """Merge the various hosts' tool filters into one allow list and one deny list."""
        given = self._given
        entry = self._entry
        if "*" in (entry.tools or ()):
            entry.tools = None
        if "includeTools" in given:
            included = (each.partition("(")[0] for each in given["includeTools"])  # Gemini CLI allows "name(…)"
            entry.tools = [each for each in included if entry.tools is None or each in entry.tools]
        denied = (*given.get("disabledTools", ()), *given.get("excludeTools", ()))
        entry.denied_tools = {each.partition("(")[0] for each in denied}
        if entry.type == "a2a" and entry.limits_tools:
            raise ValueError("it limits its tools, which only an MCP server has")

    def _read_command(self) -> None:
        """Read a stdio server's environment, working directory and command."""
        given = self._given
        entry = self._entry
        entry.env = (self._read_env_file() if given.get("envFile") else {}) | self._expand_mapping("env")
        if not all(re.fullmatch(r"[^=\0]+", name) for name in entry.env):
            raise ValueError('a name in "env" is empty or has a "="')

        program, *arguments = (
            self._expand(each, entry.env) for each in (given.get("command", ""), *given.get("args", ()))
        )
        if not (program := os.path.expanduser(program.strip())):
            raise ValueError('it has no "command" and no "url"')
        entry.cwd = str(self._path(given.get("cwd", "")))

        # A "command" with spaces is split like a shell command, unless it has "args" or names an existing program.
        is_command_line = " " in program and not (arguments or shutil.which(os.path.join(entry.cwd, program)))
        words = shlex.split(program) if is_command_line else [program, *arguments]
        entry.command = [os.path.expanduser(word) if word.startswith("~/") else word for word in words]
        if _CONNECT.search(" ".join(entry.command)):
            raise ValueError("it is `peercore mesh connect` itself")
        has_no_home = self._built_in["userHome"] == "~"
        if has_no_home and any(_TILDE.search(word) for word in (*entry.command, *entry.env.values())):
            entry.warnings.append('HOME is not set, so it gets a literal "~" and may create a directory of that name')

        # A host resolves "." to the open project. A global file has none, so "." would expose far more.
        for dots in (each for word in (*entry.command, *entry.env.values()) for each in _DOTS.findall(word)):
            if self._dialect.is_global and self._dialect.workspace.resolve().is_relative_to(
                Path(entry.cwd, dots).resolve()
            ):
                raise ValueError(
                    f"{dots!r:.40} would resolve to the home directory or the MCP host's own directory, not a project"
                )

        entry.program = "" if "$" in given["command"] else entry.command[0]
        entry.secrets.update(secrets_in_command(entry.command))

    def _read_env_file(self) -> dict[str, str]:
        text, shown = self._read_file("its envFile", self._given["envFile"])
        try:
            variables, skipped = read_variables(text)
        except ModuleNotFoundError as error:
            raise ValueError(str(error)) from None  # the servers without an envFile still start
        if skipped:
            lines = ", ".join(f"line {each}" for each in skipped[:10])
            self._entry.warnings.append(
                f"its envFile {shown} has content that is not NAME=VALUE, and is skipped: {lines}"
            )
        # Only the names are logged, since what looks like a reference may be part of a password.
        if names := [name for name, value in variables.items() if _REFERENCE.search(value)]:
            self._entry.warnings.append(
                f"its envFile {shown} has ${{...}} in {', '.join(names):.200}, which the server gets unexpanded; "
                "write out the full value"
            )
        return variables

    def _read_file(self, what: str, given: str) -> tuple[str, str]:
        """Return a file's text, and its path without secrets."""
        path = self._path(given)
        shown = Mask(self._entry.secrets)(str(path))
        try:
            return read_text(path, _MAX_FILE_BYTES), shown
        except (OSError, ValueError) as error:
            raise ValueError(f"{what} {shown} cannot be read: {getattr(error, 'strerror', error)}") from None

    def _read_url(self, key: str) -> None:
        entry = self._entry
        entry.url = self._expand(self._given.get(key, "")).strip()
        if not _is_http(entry.url):
            raise ValueError(f'its "{key}" must be like https://host/mcp')
        entry.secrets.update(secrets_in_url(entry.url))
        entry.headers = {name: value.strip() for name, value in self._expand_mapping("headers").items()}
        for name, value in entry.headers.items():
            if not re.fullmatch(r"[\w.-]+", name, re.ASCII) or not (value.isascii() and value.isprintable()):
                raise ValueError('one of its "headers" has a character that HTTP does not allow')

    def _path(self, given: str) -> Path:
        return self._dialect.workspace / os.path.expanduser(self._expand(given))

    def _expand_mapping(self, key: str) -> dict[str, str]:
        return {name: self._expand(value) for name, value in self._given.get(key, {}).items() if value is not None}

    def _expand(self, value: object, own: dict[str, str] | None = None) -> str:
        """Expand the variables in a value. Those in `own`, the entry's ``env``, override the process's environment."""
        text = str(value).lower() if isinstance(value, bool) else str(value)

        def replace(found: re.Match[str]) -> str:
            if not (name := found["bare"]):
                return self._resolve_variable(found["expression"], own or {})
            # Within a longer value, an unset one may be a shell's variable or part of a password.
            is_variable = name in os.environ or name in (own or ()) or found[0] == text
            return (
                self._resolve_variable(name, own or {})
                if self._dialect.has_bare_variables and is_variable
                else found[0]
            )

        if re.search(r"[\0\ud800-\udfff]", text) or "\0" in (text := _VARIABLE.sub(replace, text)):
            raise ValueError("a value has a null character or a lone surrogate")
        return text

    def _resolve_variable(self, expression: str, own: dict[str, str]) -> str:
        """Return the value of ``${expression}``: a built-in, ``file:PATH``, or ``[env:]NAME[:-default]``."""
        name, has_default, default = expression.removeprefix("env:").partition(":-")
        if expression == "workspaceFolder" and self._dialect.is_global:
            raise ValueError(
                "${workspaceFolder} would resolve to the home directory or the MCP host's own directory, not a project"
            )
        if expression in self._built_in:
            return self._built_in[expression]
        if expression.startswith("file:") and self._dialect.has_file_variables:
            value = self._read_file("the file", expression.removeprefix("file:"))[0].strip()
            self._note_secrets("key", value)
            return value
        if ":" in name:
            raise ValueError(f"it needs ${{{name}}}, which only its host can provide; use ${{env:NAME}}")

        variables = own if name in own and not expression.startswith("env:") else os.environ
        if has_default and not variables.get(name):
            return self._expand(default, own)
        if name not in variables:
            raise ValueError(f"it needs the environment variable {name}, which is not set")
        self._note_secrets(name, variables[name])
        return variables[name]

    def _note_secrets(self, name: str, value: str) -> None:
        if name not in INHERITED:
            self._entry.secrets.update(secrets_in(name, value))


def _is_http(text: str) -> bool:
    with suppress(ValueError):
        url = urlsplit(text)
        return url.scheme in ("http", "https") and bool(url.hostname) and url.port != 0 and text.isprintable()
    return False
