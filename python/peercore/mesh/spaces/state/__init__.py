"""The maps, sets and counters of a space (docs/mesh/spaces.md)."""

from peercore.mesh.spaces.state.changes import Change
from peercore.mesh.spaces.state.shared_types import SharedCounter, SharedMap, SharedSet
from peercore.mesh.spaces.state.state import COUNTERS, State
from peercore.mesh.spaces.state.storage import TABLES

__all__ = ["COUNTERS", "TABLES", "Change", "SharedCounter", "SharedMap", "SharedSet", "State"]
