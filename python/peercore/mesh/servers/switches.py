"""The settings by which MCP hosts switch off servers and tools, outside the servers' own entries.

Each file's settings count alone, so that no file lifts what another forbids.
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

from peercore.mesh.servers.syntax import Document

_Keys = tuple[str, ...]

_ALLOWED: list[_Keys] = [("mcp", "allowed"), ("allowMCPServers",), ("allowedMcpServers",)]
_DENIED: list[_Keys] = [("mcp", "excluded"), ("excludeMCPServers",), ("deniedMcpServers",)]
_DENIED += [("disabledMcpServers",), ("disabledMcpjsonServers",)]
_DENIED_TOOLS: list[_Keys] = [("permissions", "deny"), ("tools", "exclude"), ("excludeTools",)]
_DENIED_TOOLS += [("permissions", "ask")]  # a member has nobody to ask
_ALL_OFF: dict[_Keys, list[object]] = {("admin", "mcp", "enabled"): [False], ("isLocalDevMcpEnabled",): [False]}
_ALL_OFF |= {("chat.mcp.enabled",): [False], ("chat.mcp.access",): ["none", "registry"]}
_SETTINGS = tuple(".".join(keys) for keys in (*_ALLOWED, *_DENIED, *_DENIED_TOOLS, *_ALL_OFF))
_HARMLESS = ("mcpServers", "enabledMcpServers", "enabledMcpjsonServers", "name")
_OTHER_OF_VS_CODE = re.compile(r"chat\.(?!mcp\.\w+$)")
RESTRICTING = ("allow", "tools", "disabled", "enabled", "disabledTools", "excludeTools", "includeTools")
"""The keys that restrict within an entry."""
_IDLE = {"enabled": True, "disabled": False, "disabledTools": [], "deny": [], "exclude": []}
_RESTRICTING_WORDS = re.compile(
    r"(?:allow(?:ed|s)?|den(?:y|ied)|(?:block|restrict)(?:ed)?|(?:in|ex)cluded?|(?:dis|en)abled?|(?:white|black)list"
    r"|permissions?|policy|filter|only|active|off|is|list|names?|(?:tool|member|caller|peer)s?|users)+"
    r"(?:from|agents?|clients?|hosts|roles|groups)?"
)


@lru_cache(4096)  # the files are read every second
def misspelt(key: str, restricting: Iterable[str], harmless: Iterable[str], cutoff: float) -> str | None:
    """Return the restricting key that an unknown one resembles, unless it resembles a harmless one more."""
    known = {_letters(each): None for each in harmless} | {_letters(each): each for each in restricting}
    closest = get_close_matches(_letters(key), known, 1, cutoff)
    return known[closest[0]] if closest else None


@lru_cache(4096)
def seems_to_restrict(key: str) -> bool:
    """Return whether a key is made only of the words that restrictions have, as "blockedTools" is, or is nearly one."""
    is_near = get_close_matches(_letters(key), ("exclude", "include", "deny", "blockedtools"), 1, 0.75)
    return bool(is_near or _RESTRICTING_WORDS.fullmatch(_letters(key)))


def is_denied(tool: str, patterns: Iterable[str]) -> bool:
    """Return whether a tool's name matches a pattern. Only ``*`` is a wildcard."""
    name = _plain(tool)
    return any(fnmatchcase(name, _plain(each)) for each in patterns)


class Switches:
    """Those of one file. `project` is the only one of Claude Code's projects that counts. Raises ValueError."""

    def __init__(self, path: Path, document: Document, project: Path | None = None) -> None:
        self._path = path
        self._document = document
        value = document.value
        self._off = [".".join(keys) for keys, off in _ALL_OFF.items() if self._at(keys) in off]
        self._allowed = {".".join(keys): self._list(keys, True) for keys in _ALLOWED if self._at(keys) is not None}
        self._denied = [(".".join(keys), self._list(keys, True)) for keys in _DENIED]
        self._tool_rules = [(keys, rule) for keys in _DENIED_TOOLS for rule in self._list(keys)]
        for folder in projects if isinstance(projects := self._at(("projects",)), dict) else ():
            if project is None or project.is_relative_to(folder) or project.resolve().is_relative_to(folder):
                for key in ("disabledMcpServers", "disabledMcpjsonServers"):
                    self._denied.append((f"{key} of the project {folder}", self._list(("projects", folder, key))))
        if path.name == "mcp-disabled.json":  # Cursor's command
            self._denied.append(("the list", self._list(())))
        if path.name == "mcp-server-enablement.json" and isinstance(value, dict):  # Gemini CLI
            self._denied.append(("enabled", [name for name in value if self._at((name, "enabled")) is False]))

    def misspelling(self, is_served: bool) -> str | None:
        """Return the cause for leaving all entries out, if a setting looks like one that was meant to restrict."""
        top = self._document.value if isinstance(self._document.value, dict) else {}
        groups = [name for name in ("mcp", "permissions", "tools") if isinstance(top.get(name), dict)]
        for key in [*top, *(f"{name}.{each}" for name in groups for each in top[name])]:
            is_flat = key in top and key.startswith(("mcp.", "permissions.", "tools."))
            is_unknown = is_flat or not (key in (*_SETTINGS, "permissions") or _OTHER_OF_VS_CODE.match(key))
            if is_unknown and (meant := misspelt(key, _SETTINGS, _HARMLESS, 0.85)):
                outer, _, inner = meant.partition(".")
                place = f'"{inner}" within "{outer}"' if outer in ("mcp", "permissions", "tools") else f'"{meant}"'
                return f"the key {key!r} in {self._path} looks like a misspelling of {place}"
        for key in top["mcp"] if "mcp" in groups else ():
            if f"mcp.{key}" not in _SETTINGS and seems_to_restrict(key):
                return f"the key 'mcp.{key}' in {self._path} seems to restrict; only mcp.allowed and mcp.excluded do"
        known = [*_SETTINGS, *_HARMLESS, *groups]
        known += ["allowedTools"] * (self._path.name in ("settings.json", ".claude.json"))  # these run unasked
        for key, value in top.items() if is_served else ():
            is_unknown = key not in known and "." not in key and value not in (None, _IDLE.get(key))
            if is_unknown and (seems_to_restrict(key) or misspelt(key, RESTRICTING, _HARMLESS, 0.8)):
                return f"the file's key {key!r} seems to restrict, but does so only within an entry"
        return None

    def check(self, title: str, command: list[str], url: str) -> None:
        """Raise ValueError with the cause if a server is switched off."""
        kind = "serverUrl" if url else "serverCommand"
        causes = self._off + [key for key, rules in self._denied if any(_names(r, title, command, url) for r in rules)]
        for key, rules in self._allowed.items():
            # Anybody can choose a name, so Claude Code asks for it only if no rule has a command or a URL.
            strict = [each for each in rules if isinstance(each, dict) and kind in each]
            causes += [] if any(_names(each, title, command, url) for each in strict or rules) else [key]
        causes += [".".join(keys) for keys, rule in self._tool_rules if "*" in _patterns(keys, rule, title)]
        if causes:
            raise ValueError(f"it is switched off by {causes[0]} in {self._path}")

    def denied_tools(self, title: str) -> set[str]:
        """Return the patterns of those tools of a server that are switched off."""
        return {each for keys, rule in self._tool_rules for each in _patterns(keys, rule, title) if each}

    def _at(self, keys: _Keys) -> Any:
        value = self._document.value
        for key in keys:
            value = value.get(key) if isinstance(value, dict) else None
        return value

    def _list(self, keys: _Keys, of_servers: bool = False) -> list[Any]:
        rules = [] if self._at(keys) is None else self._at(keys)
        if isinstance(rules, list) and all(isinstance(r, str) or (of_servers and _is_rule(r)) for r in rules):
            return rules
        raise self._document.error(
            f'"{".".join(keys)}" must be a list of {"servers" if of_servers else "names"}', *keys
        )


def _is_rule(rule: object) -> bool:
    match rule:
        case {"serverCommand": list(words), **rest}:
            return not rest and all(isinstance(each, str) for each in words)
        case {"serverName": str(), **rest} | {"serverUrl": str(), **rest}:
            return not rest
    return False


def _names(rule: Any, title: str, command: list[str], url: str) -> bool:
    """Return whether a rule means a server."""
    match rule:
        case {"serverCommand": words}:
            return bool(command) and [os.path.expanduser(os.path.expandvars(each)) for each in words] == command
        case {"serverUrl": pattern}:
            (origins, paths), (origin, path) = _url_parts(os.path.expandvars(pattern)), _url_parts(url)
            return bool(url) and "" in _rests(origins, origin) and "" in _rests(paths or "*", path or "/")
    name: str = rule if isinstance(rule, str) else rule["serverName"]
    return name.strip().lower() == title.strip().lower()


def _url_parts(text: str) -> tuple[str, str]:
    """Return origin and path apart, so that a wildcard in a host name matches no part of a path."""
    scheme, _, rest = (text if "://" in text else f"*://{text}").partition("://")
    host, path = re.findall(r"(?:[^/?#]*@)?([^/?#]*)(.*)", rest)[0]
    return f"{scheme}://{host.rstrip('.')}".lower(), path


def _patterns(keys: _Keys, rule: str, title: str) -> set[str]:
    """Return what a rule about the tools of all servers says about those of one."""
    rule = re.sub(r"^mcp\((.*)\)$", lambda found: "mcp__" + found[1].replace(":", "__"), rule.strip().lower())  # Cursor
    rule = _plain(rule.partition("(")[0])
    server = _plain(title)
    if rule.startswith("mcp__") and "" in _rests(rule, f"mcp__{server}"):
        return {"*"}
    # Gemini CLI has had three forms of names. In Claude Code a bare name is that of a built-in tool.
    prefixes = [f"mcp__{server}__"] if keys[0] == "permissions" else ["", f"{server}__", f"mcp_{server}_"]
    return {rest for prefix in prefixes for rest in _rests(rule, prefix)}


def _rests(pattern: str, prefix: str) -> set[str]:
    """Return the patterns for what may follow a prefix. They include "" if the prefix alone matches."""
    rests = {pattern}
    for character in prefix:
        advanced = {literal[1:] for each in rests if (literal := each.lstrip("*")).startswith(character)}
        rests = advanced | {each for each in rests if each.startswith("*")}
    return rests | ({"", "*"} if any(each and not each.strip("*") for each in rests) else set())


def _plain(name: str) -> str:
    """Hosts replace punctuation in the names that users copy into rules, and some servers ignore case."""
    return re.sub(r"[^\w*]", "_", name.strip().casefold())


def _letters(key: str) -> str:
    return re.sub(r"[\W_]", "", key[:40]).lower()
