"""The classes behind `Mesh.space`, for annotations (docs/mesh/spaces.md).

A space holds maps, sets, counters and events that the members of a mesh share. This module only gives the classes a
short import path. ``peercore.mesh.spaces`` implements them.
"""

from peercore.mesh.spaces.events import Event, EventReader
from peercore.mesh.spaces.space import Space
from peercore.mesh.spaces.state import Change, SharedCounter, SharedMap, SharedSet

__all__ = ["Change", "Event", "EventReader", "SharedCounter", "SharedMap", "SharedSet", "Space"]
