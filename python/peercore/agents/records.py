"""The format in which a node advertises its agents.

Each node's membership record, which gossip replicates, has a section ``[offers, is_starting, details]``. A node that
is shutting down appends True. `Host` writes the section, and `Directory` parses it with these functions. The data is
untrusted, and further items are ignored so that later releases can add some.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

SECTION = "agents"
MAX_FAILURE_CHARS = 1000

Offers = dict[str, list[str]]
"""The names of agents, each with its capabilities."""


class Details(NamedTuple):
    """An agent's advertised properties besides its capabilities. The defaults apply if a record has no details."""

    kind: str = ""
    """One of "mcp", "a2a" and "function"."""
    spread: bool = False
    """Whether agents with this name and these tools are interchangeable, so that calls can be load balanced."""
    failure: str = ""
    """Why the agent cannot start, or empty."""
    revision: int = 0
    """A number that changes whenever the agent's tools, prompts or resources may have changed."""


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
    """Return whether a name is valid. ":" and "/" are the separators in ``<node id>:<agent>/<method>``."""
    return isinstance(name, str) and 0 < len(name) <= 255 and name.isprintable() and not {":", "/"} & set(name)


def read_section(section: object) -> tuple[Offers, bool]:
    """Return a node's agents, and whether some have yet to name their tools. Raises ValueError."""
    match section:
        case [dict(offers), bool(is_starting), *_]:
            if all(is_agent_name(name) and _is_string_list(capabilities) for name, capabilities in offers.items()):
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


def _is_string_list(value: object) -> bool:
    return isinstance(value, list) and all(isinstance(each, str) for each in value)
