"""Applies the allow and deny lists with which MCP hosts disable servers and tools.

A host keeps these settings outside a server's own entry, and often in other files. Ignoring one would offer the mesh
something that the user has disabled. `read_config` therefore checks each entry against a `Switches` for every
settings file, and a `Policy` for every policy file of Gemini CLI. The files are not merged, so none can allow what
another forbids. A misspelled restriction would silently have no effect, so this module also detects keys that resemble
one.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from difflib import get_close_matches
from fnmatch import fnmatchcase
from functools import lru_cache
from pathlib import Path
from typing import Any
lazy import tomllib

from peercore.mesh.servers.syntax import Document

_Keys = tuple[str, ...]  # the path of a setting in nested JSON objects

_ALLOWED_SERVERS: list[_Keys] = [("mcp", "allowed"), ("allowMCPServers",), ("allowedMcpServers",)]
_DENIED_SERVERS: list[_Keys] = [("mcp", "excluded"), ("excludeMCPServers",), ("deniedMcpServers",)]
_DENIED_SERVERS += [("disabledMcpServers",), ("disabledMcpjsonServers",)]
_DENIED_TOOLS: list[_Keys] = [("permissions", "deny"), ("tools", "exclude"), ("excludeTools",)]
_DENIED_TOOLS += [("permissions", "ask")]  # these need a user's confirmation, which a member cannot get
# The settings that disable MCP altogether, each with the values that do so.
_ALL_OFF: dict[_Keys, list[object]] = {("admin", "mcp", "enabled"): [False], ("isLocalDevMcpEnabled",): [False]}
_ALL_OFF |= {("chat.mcp.enabled",): [False], ("chat.mcp.access",): ["none", "registry"]}
_SETTINGS = tuple(".".join(keys) for keys in (*_ALLOWED_SERVERS, *_DENIED_SERVERS, *_DENIED_TOOLS, *_ALL_OFF))
# Valid keys that must not be reported as misspellings.
_HARMLESS = ("mcpServers", "enabledMcpServers", "enabledMcpjsonServers", "name", "policyPaths", "adminPolicyPaths")
_UNRELATED_VS_CODE_KEY = re.compile(r"chat\.(?!mcp\.\w+$)")
RESTRICTING = ("allow", "tools", "disabled", "enabled", "disabledTools", "excludeTools", "includeTools")
"""The keys that restrict within an entry."""
# With these values a key restricts nothing, so it does no harm in the wrong place.
_NO_OP_VALUES = {"enabled": True, "disabled": False, "disabledTools": [], "deny": [], "exclude": []}
_RESTRICTING_WORDS = re.compile(
    r"(?:allow(?:ed|s)?|den(?:y|ied)|(?:block|restrict)(?:ed)?|(?:in|ex)cluded?|(?:dis|en)abled?|(?:white|black)list"
    r"|permissions?|policy|filter|only|active|off|is|list|names?|(?:tool|member|caller|peer)s?|users)+"
    r"(?:from|agents?|clients?|hosts|roles|groups)?"
)


@lru_cache(4096)  # the files are read every second
def misspelt(key: str, restricting: Iterable[str], harmless: Iterable[str], cutoff: float) -> str | None:
    """Return the restricting key that an unknown key resembles, or None if a harmless key is closer.

    `cutoff` is the minimum similarity, from 0 to 1, as in `difflib.get_close_matches`.
    """
    known = {_normalize_key(each): None for each in harmless} | {_normalize_key(each): each for each in restricting}
    closest = get_close_matches(_normalize_key(key), known, 1, cutoff)
    return known[closest[0]] if closest else None


@lru_cache(4096)
def seems_to_restrict(key: str) -> bool:
    """Return whether a key is made only of the words that restrictions have, as "blockedTools" is, or is nearly one."""
    is_near = get_close_matches(_normalize_key(key), ("exclude", "include", "deny", "blockedtools"), 1, 0.75)
    return bool(is_near or _RESTRICTING_WORDS.fullmatch(_normalize_key(key)))


def is_denied(tool: str, patterns: Iterable[str]) -> bool:
    """Return whether a tool's name matches a pattern. Only ``*`` is a wildcard."""
    name = _normalize_name(tool)
    return any(fnmatchcase(name, _normalize_name(each)) for each in patterns)


class Switches:
    """The restrictions in one file. The constructor raises ValueError if a setting is malformed.

    Claude Code also keeps settings for each project. Only those that cover `project` apply, or all if it is None.
    """

    def __init__(self, path: Path, document: Document, project: Path | None = None) -> None:
        self._path = path
        self._document = document
        value = document.value
        # Each restriction keeps the name of its setting, for the error message.
        self._off = [".".join(keys) for keys, off in _ALL_OFF.items() if self._value_at(keys) in off]
        self._allowed = {
            ".".join(keys): self._rules_at(keys, True) for keys in _ALLOWED_SERVERS if self._value_at(keys) is not None
        }
        self._denied = [(".".join(keys), self._rules_at(keys, True)) for keys in _DENIED_SERVERS]
        self._tool_rules = [(keys, rule) for keys in _DENIED_TOOLS for rule in self._rules_at(keys)]
        self.policy_paths: list[str] = [*self._rules_at(("policyPaths",)), *self._rules_at(("adminPolicyPaths",))]
        """The further files and directories in which Gemini CLI looks for policies."""

        projects = self._value_at(("projects",))
        for folder in projects if isinstance(projects, dict) else ():
            if project is None or project.is_relative_to(folder) or project.resolve().is_relative_to(folder):
                for key in ("disabledMcpServers", "disabledMcpjsonServers"):
                    self._denied.append((f"{key} of the project {folder}", self._rules_at(("projects", folder, key))))
        if path.name == "mcp-disabled.json":  # Cursor's command
            self._denied.append(("the list", self._rules_at(())))
        if path.name == "mcp-server-enablement.json" and isinstance(value, dict):  # Gemini CLI
            self._denied.append(("enabled", [name for name in value if self._value_at((name, "enabled")) is False]))

    def misspelling(self, is_served: bool) -> str | None:
        """Return an error message if a key looks like a misspelled or misplaced restriction, or else None.

        `is_served` is True for the file that lists the servers. Its top level is also checked for keys that belong in
        an entry.
        """
        top = self._document.value if isinstance(self._document.value, dict) else {}
        groups = [name for name in ("mcp", "permissions", "tools") if isinstance(top.get(name), dict)]
        for key in [*top, *(f"{name}.{each}" for name in groups for each in top[name])]:
            # A dotted key such as "mcp.allowed" has no effect, since that setting must be nested.
            is_flat = key in top and key.startswith(("mcp.", "permissions.", "tools."))
            is_unknown = is_flat or not (key in (*_SETTINGS, "permissions") or _UNRELATED_VS_CODE_KEY.match(key))
            if is_unknown and (meant := misspelt(key, _SETTINGS, _HARMLESS, 0.85)):
                outer, _, inner = meant.partition(".")
                place = f'"{inner}" within "{outer}"' if outer in ("mcp", "permissions", "tools") else f'"{meant}"'
                return f"the key {key!r} in {self._path} looks like a misspelling of {place}"

        for key in top["mcp"] if "mcp" in groups else ():
            if f"mcp.{key}" not in _SETTINGS and seems_to_restrict(key):
                return (
                    f"the key 'mcp.{key}' in {self._path} looks like an access restriction; "
                    "only mcp.allowed and mcp.excluded are supported"
                )

        known = [*_SETTINGS, *_HARMLESS, *groups]
        if self._path.name in ("settings.json", ".claude.json"):
            known.append("allowedTools")  # there it only lets tools run without confirmation
        for key, value in top.items() if is_served else ():
            is_unknown = key not in known and "." not in key and value not in (None, _NO_OP_VALUES.get(key))
            if is_unknown and (seems_to_restrict(key) or misspelt(key, RESTRICTING, _HARMLESS, 0.8)):
                return f"the file's key {key!r} looks like an access restriction, but applies only within an entry"
        return None

    def check(self, title: str, command: list[str], url: str) -> None:
        """Raise ValueError with the reason if this file disables a server. `title` is the server's key in its file."""
        kind = "serverUrl" if url else "serverCommand"
        causes = list(self._off)
        for key, rules in self._denied:
            if any(_matches_server(rule, title, command, url) for rule in rules):
                causes.append(key)
        for key, rules in self._allowed.items():
            # Anybody can choose a name, so Claude Code matches by name only if no rule has a command or a URL.
            strict = [each for each in rules if isinstance(each, dict) and kind in each]
            if not any(_matches_server(each, title, command, url) for each in strict or rules):
                causes.append(key)
        # A rule that denies all of a server's tools disables the server.
        causes += [".".join(keys) for keys, rule in self._tool_rules if "*" in _tool_patterns(keys, rule, title)]
        if causes:
            raise ValueError(f"it is disabled by {causes[0]} in {self._path}")

    def denied_tools(self, title: str) -> set[str]:
        """Return the patterns of those tools of a server that are switched off."""
        return {each for keys, rule in self._tool_rules for each in _tool_patterns(keys, rule, title) if each}

    def _value_at(self, keys: _Keys) -> Any:
        value = self._document.value
        for key in keys:
            value = value.get(key) if isinstance(value, dict) else None
        return value

    def _rules_at(self, keys: _Keys, lists_servers: bool = False) -> list[Any]:
        """Return a setting's list of strings. With `lists_servers`, it may hold rule objects too. Raises ValueError."""
        rules = [] if self._value_at(keys) is None else self._value_at(keys)
        if isinstance(rules, list) and all(isinstance(r, str) or (lists_servers and _is_rule(r)) for r in rules):
            return rules
        raise self._document.error(
            f'"{".".join(keys)}" must be a list of {"servers" if lists_servers else "names"}', *keys
        )


class Policy:
    """The restrictions in a TOML policy file of Gemini CLI. The constructor raises ValueError if it is malformed.

    Each rule that does not allow counts as ``tools.exclude``, since a member cannot ask a user for confirmation. Its
    priority and its conditions are ignored, so this never allows more than Gemini CLI does.
    """

    def __init__(self, path: Path, text: str) -> None:
        self._path = path
        self._denied: list[tuple[str, str]] = []  # a server's name or "*", and a pattern of tools
        document = tomllib.loads(text)
        rules = document.get("rule", [])
        if "rules" in document or not isinstance(rules, list) or not all(isinstance(each, dict) for each in rules):
            raise ValueError("each rule must begin with [[rule]]")
        for number, rule in enumerate(rules, 1):
            is_for_the_shell = "commandPrefix" in rule or "commandRegex" in rule
            if rule.get("decision") == "allow" or is_for_the_shell:
                continue
            server = rule.get("mcpName", "*")
            names = rule.get("toolName", "*")
            tools = names if isinstance(names, list) else [names]
            if not all(isinstance(each, str) for each in (server, *tools)):
                raise ValueError(f"rule {number}: mcpName must be a name, and toolName a name or a list of names")
            self._denied += [(server, each) for each in tools]

    def check(self, title: str, command: list[str], url: str) -> None:
        """Raise ValueError if a rule denies all tools of a server. The arguments are those of `Switches.check`."""
        if "*" in self.denied_tools(title):
            raise ValueError(f"it is disabled by a rule in {self._path}")

    def denied_tools(self, title: str) -> set[str]:
        """Return the patterns of those tools of a server that are denied."""
        rules = [tools for server, tools in self._denied if is_denied(title, [server])]
        return {each for rule in rules for each in _tool_patterns(("tools", "exclude"), rule, title) if each}


def _is_rule(rule: object) -> bool:
    """Return whether a value is an object that selects servers by exactly one of command, name and URL."""
    match rule:
        case {"serverCommand": list(words), **rest}:
            return not rest and all(isinstance(each, str) for each in words)
        case {"serverName": str(), **rest} | {"serverUrl": str(), **rest}:
            return not rest
    return False


def _matches_server(rule: Any, title: str, command: list[str], url: str) -> bool:
    """Return whether a rule matches a server by its command, URL or name."""
    match rule:
        case {"serverCommand": words}:
            return bool(command) and [os.path.expanduser(os.path.expandvars(each)) for each in words] == command
        case {"serverUrl": pattern}:
            origin_pattern, path_pattern = _url_parts(os.path.expandvars(pattern))
            origin, path = _url_parts(url)
            return (
                bool(url)
                and "" in _remaining_patterns(origin_pattern, origin)
                and "" in _remaining_patterns(path_pattern or "*", path or "/")
            )
    name: str = rule if isinstance(rule, str) else rule["serverName"]
    return name.strip().lower() == title.strip().lower()


def _url_parts(text: str) -> tuple[str, str]:
    """Return origin and path apart, so that a wildcard in a host name matches no part of a path."""
    scheme, _, rest = (text if "://" in text else f"*://{text}").partition("://")
    host, path = re.findall(r"(?:[^/?#]*@)?([^/?#]*)(.*)", rest)[0]
    return f"{scheme}://{host.rstrip('.')}".lower(), path


def _tool_patterns(keys: _Keys, rule: str, title: str) -> set[str]:
    """Return the patterns of the tools that a rule denies on the server `title`.

    For example, the rule "mcp__files__write*" gives "write*" for the server "files", and nothing for other servers.
    """
    rule = re.sub(r"^mcp\((.*)\)$", lambda found: "mcp__" + found[1].replace(":", "__"), rule.strip().lower())  # Cursor
    rule = _normalize_name(rule.partition("(")[0])
    server = _normalize_name(title)
    if rule.startswith("mcp__") and "" in _remaining_patterns(rule, f"mcp__{server}"):
        return {"*"}
    # Gemini CLI has had three forms of names. In Claude Code a bare name is that of a built-in tool.
    prefixes = [f"mcp__{server}__"] if keys[0] == "permissions" else ["", f"{server}__", f"mcp_{server}_"]
    return {rest for prefix in prefixes for rest in _remaining_patterns(rule, prefix)}


def _remaining_patterns(pattern: str, prefix: str) -> set[str]:
    """Match a wildcard pattern against a prefix, and return the patterns that the rest of a string may match.

    For example, "ab*c" and the prefix "a" give {"b*c"}. The result contains "" if the prefix alone is a full match.
    """
    rests = {pattern}
    for character in prefix:
        advanced = {literal[1:] for each in rests if (literal := each.lstrip("*")).startswith(character)}
        rests = advanced | {each for each in rests if each.startswith("*")}  # a leading * can consume the character
    matches_anything = any(each and not each.strip("*") for each in rests)
    return rests | {"", "*"} if matches_anything else rests


def _normalize_name(name: str) -> str:
    """Normalize case and punctuation.

    Hosts replace punctuation in the names they show, and some servers ignore case.
    """
    return re.sub(r"[^\w*]", "_", name.strip().casefold())


def _normalize_key(key: str) -> str:
    return re.sub(r"[\W_]", "", key[:40]).lower()
