"""Merges the lists of many MCP servers under unique names, and routes those names back to their servers.

Different servers may use the same tool name or resource URI. A tool or prompt is therefore listed as ``AGENT_NAME``,
or as ``MEMBER_AGENT_NAME`` if several members have such an agent. A hash is appended if that name is still ambiguous,
too long or invalid. A URI stays unchanged if it identifies its server, and otherwise becomes
``peercore://MEMBER/AGENT/URI``. The part ``MEMBER/AGENT/`` is called its *alias*.

An `Index` is a snapshot, and does no I/O. `Catalog` builds a new one after each change.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Any
from urllib.parse import quote

from peercore.agents import rpc
from peercore.agents.rpc import Refused
from peercore.mesh.gateway.listing import LISTS, Json, Listing

_MAX_NAME_CHARS = 64
_INVALID_NAME_CHARS = re.compile(r"[^A-Za-z0-9_-]")
_ALIAS = re.compile(r"(?:peercore://|ui://peercore/)([^/]*/[^/]*/)")
_UI_KEYS = ("ui/resourceUri", "openai/outputTemplate")
_RESOURCE_NOT_FOUND = -32002


@dataclass(eq=False)
class Source:
    """One agent, or a group of spread agents with equal tools. `label` is the prefix of its tools' names."""

    label: str
    listings: list[Listing]

    @property
    def first(self) -> Listing:
        """The listing that stands for all."""
        return self.listings[0]


class Index:
    """The merged lists, with a reverse mapping from each public name to its agent.

    An offline agent is not listed, but its names stay reserved. Otherwise a host's next call could reach a different
    machine's agent, and work on the wrong files.
    """

    def __init__(self, listings: Iterable[Listing]) -> None:
        self.lists: dict[str, list[Json]] = {kind: [] for kind in LISTS}
        self._sources = _group(listings)
        # (kind, public name) -> source and original name.
        self._names: dict[tuple[str, str], tuple[Source, str]] = {}
        self._aliases = {_alias(each): source for source in self._sources for each in source.listings}
        self._uris: dict[str, set[Source]] = defaultdict(set)
        self._prefixes: dict[str, set[Source]] = defaultdict(set)  # each URI template up to its first variable

        for source, resource in self._items("resources"):
            self._uris[resource["uri"]].add(source)
        for source, template in self._items("resourceTemplates"):
            self._prefixes[template["uriTemplate"].partition("{")[0]].add(source)
        self._prefix_lengths = sorted({len(prefix) for prefix in self._prefixes if prefix})

        for kind in ("tools", "prompts"):
            self._add_names(kind)
        for kind, key in (("resources", "uri"), ("resourceTemplates", "uriTemplate")):
            present = [(source, item) for source, item in self._items(kind) if source.first.is_present]
            self.lists[kind] = [item | {key: self._public_uri(source.first, item[key])} for source, item in present]

    def with_lists(self, lists: dict[tuple[str, str], dict[str, list[Json]]]) -> Index:
        """Return a copy with some lists replaced, by member and agent. Spread agents keep theirs, to stay one group."""
        return Index(
            each if each.spread else replace(each, lists=each.lists | lists.get((each.member, each.agent), {}))
            for source in self._sources
            for each in source.listings
        )

    def route(self, method: str, params: Json) -> tuple[Source, Json]:
        """Return the source for a request, and the params with that agent's original names. Raises Refused."""
        match method, params:
            case (("tools/call" | "prompts/get"), {"name": str(name)}):
                kind = method.partition("/")[0]
                if (kind, name) not in self._names:
                    raise Refused(rpc.INVALID_PARAMS, f"the mesh has no {kind[:-1]} {name!r:.200}: see {kind}/list")
                source, name = self._names[kind, name]
                if not source.first.is_present:
                    raise Refused(
                        rpc.INVALID_PARAMS, f"the agent {source.first.member}:{source.first.agent} is offline"
                    )
                return source, params | {"name": name}
            case "resources/read", {"uri": str(uri)}:
                if (alias := _ALIAS.match(uri)) and alias[1] in self._aliases:
                    source = self._aliases[alias[1]]  # a resource may exist only on the replica that linked to it
                    named = [each for each in source.listings if _alias(each) == alias[1]]
                    return Source(source.label, named), params | {"uri": uri[alias.end() :]}
                if len(owners := self._owners(uri)) != 1:
                    problem = "several agents have" if owners else "no agent has"
                    raise Refused(_RESOURCE_NOT_FOUND, f"{problem} the resource {uri!r:.200}: see resources/list")
                return next(iter(owners)), params
            case "completion/complete", {"ref": dict(reference)}:
                source, reference = self.route("resources/read" if "uri" in reference else "prompts/get", reference)
                return source, params | {"ref": reference}
        raise Refused(rpc.INVALID_PARAMS, f"the params of {method} name no tool, prompt or resource")

    def rename_uris(self, listing: Listing, result: Json) -> None:
        """Rewrite the URIs in an agent's result, in place, so that `route` leads them back to that agent."""
        resources = _objects(result.get("contents"))
        in_messages = [message.get("content") for message in _objects(result.get("messages"))]
        for block in _objects(result.get("content")) + _objects(in_messages):
            match block:
                case {"type": "resource_link", "uri": str(uri)}:
                    # A host fetches web links itself.
                    if self._owners(uri) or not uri.startswith(("http:", "https:")):
                        resources.append(block)
                case {"type": "resource", "resource": {"uri": str(uri)}} if self._owners(uri):
                    resources.append(block["resource"])
        for resource in resources:
            if isinstance(resource.get("uri"), str):
                resource["uri"] = self._public_uri(listing, resource["uri"])

    def _items(self, kind: str) -> list[tuple[Source, Json]]:
        return [(source, item) for source in self._sources for item in source.first.lists.get(kind, ())]

    def _add_names(self, kind: str) -> None:
        """Give each tool or prompt a unique public name, and list those of the agents that are online."""
        wanted = [(f"{source.label}_{item['name']}", source, item) for source, item in self._items(kind)]
        counts = Counter(name for name, _, _ in wanted)
        for plain, source, item in wanted:
            name = plain
            if counts[name] > 1 or len(name) > _MAX_NAME_CHARS or _INVALID_NAME_CHARS.search(name):
                while name in counts or (kind, name) in self._names:
                    name = _with_hash_suffix(name, source.first.agent, item["name"])
            self._names[kind, name] = source, item["name"]
            if source.first.is_present:
                self.lists[kind].append(self._with_public_ui(source.first, item) | {"name": name})

    def _with_public_ui(self, listing: Listing, item: Json) -> Json:
        """Return a tool with a URI at which the host finds its user interface (MCP Apps)."""
        meta = dict(item.get("_meta", {}))
        match meta.get("ui"):
            case {"resourceUri": str(uri)}:
                meta["ui"] = meta["ui"] | {"resourceUri": self._public_uri(listing, uri)}
        for key in _UI_KEYS:
            if isinstance(meta.get(key), str):
                meta[key] = self._public_uri(listing, meta[key])
        return item | {"_meta": meta} if meta else item

    def _owners(self, uri: str) -> set[Source]:
        """Return the sources that have a URI. The shortest template prefix wins, since a variable can hold anything."""
        for length in self._prefix_lengths:
            if owners := self._prefixes.get(uri[:length]):
                return owners
        return self._uris.get(uri, set())

    def _public_uri(self, listing: Listing, uri: str) -> str:
        """Return the URI unchanged if it routes to this agent alone, or else prefixed with the agent's alias."""
        alias = _alias(listing)
        if self._owners(uri) == {self._aliases.get(alias)} and not _ALIAS.match(uri):
            return uri
        prefix = "ui://peercore/" if uri.startswith("ui://") else "peercore://"  # hosts check for the "ui" scheme
        return prefix + alias + uri


def _group(listings: Iterable[Listing]) -> list[Source]:
    """Group spread agents with the same name and tools into one source. Every other agent is its own source."""
    groups: dict[tuple[str, str], list[Listing]] = defaultdict(list)
    for each in sorted(listings, key=lambda each: (each.agent, each.member)):
        if not each.spread:
            groups[each.agent, each.member].append(each)
        elif each.is_present and "tools" in each.lists:
            tools = sorted(each.lists["tools"], key=lambda tool: tool["name"])
            groups[each.agent, json.dumps(tools, sort_keys=True)].append(each)

    counts = Counter(agent for agent, _ in groups)
    return [
        Source(agent if counts[agent] == 1 else f"{group[0].member}_{agent}", group)
        for (agent, _), group in groups.items()
    ]


def _with_hash_suffix(name: str, *origin: str) -> str:
    suffix = "_" + hashlib.sha256(json.dumps([name, *origin]).encode()).hexdigest()[:8]
    return _INVALID_NAME_CHARS.sub("_", name[: _MAX_NAME_CHARS - len(suffix)]) + suffix


def _alias(listing: Listing) -> str:
    return f"{quote(listing.member, safe='')}/{quote(listing.agent, safe='')}/"


def _objects(value: Any) -> list[Json]:
    """Return the JSON objects in an untrusted value that should be a list."""
    return [each for each in value if isinstance(each, dict)] if isinstance(value, list) else []
