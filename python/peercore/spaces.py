"""The classes behind `Mesh.space`, for annotations (docs/mesh/spaces.md)."""

from peercore.mesh.spaces.events import Event, EventReader
from peercore.mesh.spaces.space import Space
from peercore.mesh.spaces.state import Change, SharedCounter, SharedMap, SharedSet

__all__ = ["Change", "Event", "EventReader", "SharedCounter", "SharedMap", "SharedSet", "Space"]
