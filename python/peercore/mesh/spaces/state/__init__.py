"""The shared maps, sets and counters of a space (docs/mesh/spaces.md).

Members write to their own replicas without coordination, and all replicas must converge. The three types are views of
one CRDT, the native `DotStore`. Its formats are in docs/internals/formats/space_state.md. One write takes this path:

1. ``space.map("m")["k"] = 1`` (shared_types.py) encodes the value (encoding.py), and calls `State.write` (state.py).
2. In the loop's next iteration, the pending writes are signed as a *batch*. That is pushed to the other replicas as
   *news*, and storage.py saves it in the background.
3. At another replica, `State.take` verifies and applies the batch. changes.py calls the `on_change` handlers. If the
   application has not opened the space yet, unheard.py remembers the key for them.
4. A replica that has missed news runs a *pull* (pull.py), which another replica, the *source*, serves (snapshots.py).

Terms:

- A *collection* is a map, set or counter. Its id is a letter for the type, followed by the name.
- A *writer* is one member from a start to a stop. It numbers its writes from 0.
- A *dot* identifies a write by its writer and number. It is *live* until a later write replaces or deletes it.
- *Seen* is how many of a writer's dots a replica knows. They are always the first ones. There are no tombstones: a dot
  that is seen but absent counts as deleted, and merging spreads that deletion.
- *Edges* are the bounds of the ranges of a writer's live dots. ``[0, 3, 7, 8]`` stands for 0, 1, 2 and 7.
- `State` is one `Part` of a space. Its `Frame` provides the database, the network, access checks, and the *gate*, which
  says whether the member is shutting down. Both interfaces are in ../part.py.
"""

from peercore.mesh.spaces.state.changes import Change
from peercore.mesh.spaces.state.shared_types import SharedCounter, SharedMap, SharedSet
from peercore.mesh.spaces.state.state import COUNTERS, State
from peercore.mesh.spaces.state.storage import TABLES

__all__ = ["COUNTERS", "TABLES", "Change", "SharedCounter", "SharedMap", "SharedSet", "State"]
