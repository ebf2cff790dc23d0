"""What a node says about its agents, in a section of its membership record."""

from __future__ import annotations

from dataclasses import dataclass, field

SECTION = "agents"

Offers = dict[str, list[str]]
"""The names of agents, each with its capabilities."""


@dataclass
class Peer:
    """Another node: its id, where it listens ("" if nowhere), and its agents with their capabilities."""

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


def _is_texts(value: object) -> bool:
    return isinstance(value, list) and all(isinstance(each, str) for each in value)
