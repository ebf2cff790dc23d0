"""Reads the agents for the ``registry`` commands, from a `registry.json` or from a node's export.

Both formats are converted to `Agent`. Invalid entries are skipped and reported, so that a damaged file can still be
inspected. For a `registry.json`, the changes that running workers have not saved yet are included.

An export is an object with a list `entries` of `RegistryEntry.to_dict`, and so is the gossip message `gossip_entries`.
Files are read only. A pipe does as well, and `-` is standard input.
"""

from __future__ import annotations

import json
import os
import stat
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any, NamedTuple

from peercore.registry import json_text
from peercore.registry.change import Change
from peercore.registry.listings import entry_of_listing
from peercore.registry.service_info import MAX_CLOCK_SKEW_S, agent_of, entry_problem, moment, text, texts, utc_now
from peercore.registry.shared_log import unsaved_changes

DEFAULT_FILE = Path("data/agents/registry.json")
MAX_FILE_BYTES = 256 * 2**20
"""The size limit for a pipe, which may never end. A regular file is read in full, as the server does."""
ALIVE_S = 60
"""Age in seconds from which on an agent counts as stale, as in v1.2's queries."""


class SourceError(Exception):
    """The file holds no agents that could be shown; the text says why."""


@dataclass
class Agent:
    """One agent of a file. record: its entry as the file has it. The fields are None where an entry has no such key."""

    record: dict[str, Any]
    entity_id: str
    name: str
    endpoint: str
    capabilities: list[str]
    registered_at: datetime
    last_heartbeat: datetime
    node_id: str | None = None
    version: int | None = None
    deleted: bool = False

    def state(self, now: datetime) -> str:
        """Return what the agent is at the aware time `now`: "alive", "stale" or "deleted" (a tombstone)."""
        if self.deleted:
            return "deleted"
        age = (now - self.last_heartbeat) / timedelta(seconds=1)
        return "alive" if -MAX_CLOCK_SKEW_S <= age < ALIVE_S else "stale"


@dataclass
class Snapshot:
    """The content of a file.

    `kind` is "registry file", "export" or "gossip_entries message". `skipped` describes each invalid entry.
    """

    kind: str
    agents: list[Agent]
    skipped: list[str] = field(default_factory=list)


class Filter(NamedTuple):
    """Selects the agents that have all `capabilities`. With `alive`, they must also be alive."""

    capabilities: Sequence[str] = ()
    alive: bool = False

    def admits(self, agent: Agent, now: datetime) -> bool:
        """Whether the agent is wanted, at the aware time `now`."""
        if any(capability not in agent.capabilities for capability in self.capabilities):
            return False
        return not self.alive or agent.state(now) == "alive"


def is_stream(path: Path) -> bool:
    """Whether there is a pipe, or standard input, which can be read only once. Raises OSError."""
    return str(path) == "-" or path.is_fifo()


def read(path: Path) -> Snapshot:
    """Return the agents in a file. Raises SourceError if it holds none of the three kinds, OSError."""
    changes = unsaved_changes(path)  # read before the file, since a concurrent save moves them there
    try:
        content = json_text.decode(_content(path))
        document = json.loads(content)
    except (ValueError, RecursionError) as error:
        raise SourceError(f"{path}: not JSON: {json_text.syntax_error(error)}") from None
    if isinstance(document, dict) and (not document or document.keys() & {"services", "listings"}):
        services = document.get("services", [])
        listings = document.get("listings")
        if isinstance(services, list):
            found = _snapshot("registry file", content, "services", services)
            return _with_changes(_with_listings(found, listings) if isinstance(listings, dict) else found, changes)
    if isinstance(document, dict) and isinstance(document.get("entries"), list):
        kind = document.get("type", "export")
        if kind in ("export", "gossip_entries"):
            kind = "export" if kind == "export" else "gossip_entries message"
            return _snapshot(kind, content, "entries", document["entries"])
        raise SourceError(f"{path}: a message of type {kind!r}, not gossip_entries")
    raise SourceError(
        f"{path}: neither a registry file (an object with a list `services`) nor a node's export or a gossip_entries "
        "message (an object with a list `entries`)"
    )


def _content(path: Path) -> bytes:
    data = sys.stdin.buffer.read(MAX_FILE_BYTES + 1) if str(path) == "-" else _start_of(path)
    if len(data) > MAX_FILE_BYTES and is_stream(path):
        raise SourceError(f"{path}: longer than {MAX_FILE_BYTES} bytes")
    return data


def _start_of(path: Path) -> bytes:
    at_once = 0 if is_stream(path) else os.O_NONBLOCK  # a pipe is waited for until it has a writer
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | at_once)
    try:
        if not (at_once == 0 or stat.S_ISREG(os.fstat(fd).st_mode)):
            raise SourceError(f"{path}: neither a regular file nor a pipe")
        with open(fd, "rb", closefd=False) as file:
            return file.read(-1 if at_once else MAX_FILE_BYTES + 1)
    finally:
        os.close(fd)


def _snapshot(kind: str, content: str, key: str, entries: list[Any]) -> Snapshot:
    agents: dict[str, Agent] = {}
    problems = {}
    for place, entry in enumerate(entries):
        try:
            if not isinstance(entry, dict):
                raise TypeError(f"an object is expected, not {type(entry).__name__}")
            agent = _service(entry) if key == "services" else _entry(entry)
        except (KeyError, TypeError, ValueError) as error:
            problems[place] = entry_problem(error)
            continue
        if agent.entity_id in agents:  # the server keeps the last one, too
            problems[place] = f"replaces an earlier entry with the same entity_id, {agent.entity_id!r}"
        agents[agent.entity_id] = agent
    lines = json_text.entry_lines(content, key, entries) if problems else []
    skipped = [f"line {lines[place]}: entry {place}: {problem}" for place, problem in problems.items()]
    return Snapshot(kind, list(agents.values()), skipped)


def _with_listings(snapshot: Snapshot, listings: dict[str, Any]) -> Snapshot:
    agents = {agent.entity_id: agent for agent in snapshot.agents}
    for listing_id, listing in listings.items():
        try:
            agents[listing_id] = _service(entry_of_listing(listing_id, listing, utc_now()))
        except TypeError as error:
            snapshot.skipped.append(f"listing {listing_id!r}: {error}")
    return Snapshot(snapshot.kind, list(agents.values()), snapshot.skipped)


def _with_changes(snapshot: Snapshot, changes: list[Change]) -> Snapshot:
    """Add what running workers have not saved yet."""
    agents = {agent.entity_id: agent for agent in snapshot.agents}
    for change in changes:
        listed = agents.get(change.entity_id)
        known = None if listed is None else agent_of(listed.record)
        after = change.applied_to(known)
        if after is None:
            agents.pop(change.entity_id, None)
        elif after is not known:
            agents[change.entity_id] = _service(after.to_dict())
    return Snapshot(snapshot.kind, list(agents.values()), snapshot.skipped)


def _service(entry: dict[str, Any]) -> Agent:
    """Convert an entry of a `registry.json`."""
    info = agent_of(entry)  # whose fields can have any type
    capabilities: Any = info.capabilities
    return Agent(
        entry,
        str(info.entity_id),
        str(info.entity_name or ""),
        str(info.endpoint or ""),
        [capabilities] if isinstance(capabilities, str) else list(map(str, capabilities)),
        info.registered_at,
        info.last_heartbeat,
    )


def _entry(entry: dict[str, Any]) -> Agent:
    """Convert an entry of an export or a gossip message."""
    version = entry.get("version", 1)
    status = entry.get("status", "active")
    if not isinstance(version, int):
        raise TypeError(f"version must be an int, not {type(version).__name__}: {version!r:.80}")
    if status not in ("active", "tombstone"):
        raise ValueError(f"status is {status!r}, not 'active' or 'tombstone'")
    return Agent(
        entry,
        text(entry["entity_id"], "entity_id"),
        text(entry["entity_name"], "entity_name"),
        text(entry["endpoint"], "endpoint"),
        texts(entry["capabilities"], "capabilities"),
        moment(entry["registered_at"], "registered_at"),
        moment(entry["last_heartbeat"], "last_heartbeat"),
        text(entry.get("node_id", ""), "node_id"),
        version,
        status == "tombstone",
    )
