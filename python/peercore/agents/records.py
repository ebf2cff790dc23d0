"""What a node says about its agents, in a section of its membership record."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

SECTION = "agents"
MAX_FAILURE_CHARS = 1000

Offers = dict[str, list[str]]
"""The names of agents, each with its capabilities."""


class Details(NamedTuple):
    """What a record says of an agent besides its capabilities. The defaults are for a record that says nothing."""

    kind: str = ""
    """One of "mcp", "a2a" and "function"."""
    spread: bool = False
    """Agents with this name and these tools are interchangeable."""
    failure: str = ""
    """Why it cannot start."""
    revision: int = 0
    """Differs when its tools, prompts or resources may."""


@dataclass
class Peer:
    """Another node, as a `P2PNode` lists it or takes it as a seed.

    Attributes
    ----------
    node_id
        The node's peer id.
    address
        The address at which the node listens. It is empty if the node does not listen.
    agents
        A dict from the name of each of the node's agents to that agent's capabilities.
    """

    node_id: str
    address: str = ""
    agents: dict[str, list[str]] = field(default_factory=dict)


def is_agent_name(name: object) -> bool:
    """Return whether it can stand between the ":" and the "/" of a method."""
    return isinstance(name, str) and 0 < len(name) <= 255 and name.isprintable() and not {":", "/"} & set(name)


def read_section(section: object) -> tuple[Offers, bool]:
    """Return a node's agents, and whether some have yet to name their tools. Raises ValueError."""
    match section:
        case [dict(offers), bool(is_starting), *_]:
            if all(is_agent_name(name) and _is_texts(capabilities) for name, capabilities in offers.items()):
                return offers, is_starting
    raise ValueError("expected the names of agents, each with a list of capabilities")


def is_stopping(section: object) -> bool:
    """Return whether a node has withdrawn its agents for a shutdown, during which it may accept callbacks."""
    match section:
        case [_, _, _, True, *_]:
            return True
    return False


def read_details(section: object) -> dict[str, Details]:
    """Return the details of a node's agents, without those that are malformed."""
    found = {}
    match section:
        case [_, _, dict(given), *_]:
            for name, fields in given.items():
                match fields:
                    case [str(kind), bool(spread), str(failure), int(revision), *_]:
                        found[name] = Details(kind, spread, failure[:MAX_FAILURE_CHARS], revision)
    return found


def _is_texts(value: object) -> bool:
    return isinstance(value, list) and all(isinstance(each, str) for each in value)
