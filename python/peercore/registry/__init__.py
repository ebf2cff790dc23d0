"""Registries, which record where agents are and what they can do. Import the classes from `peercore.services`.

Agents start, move and crash, so each sends *heartbeats*, and expires without them. There are two registries. Both
replace those of v1.2, the original Python services, and stay compatible with its file and its messages.

`ServiceRegistry` is shared by the worker processes of one host. A registration takes these steps:

1. `service_registry` validates the agent (`service_info`), and puts it into the in-memory `agent_table`.
2. `shared_agents` appends the `change` to a log in shared memory (`shared_log`). Other workers apply it at their next
   call.
3. `background_saves` saves on the caller's thread, or on a background thread if the caller is on an event loop.
4. `merge` takes in what other processes have written to ``registry.json``. `file_content` serializes the agents, and
   `registry_file` replaces the file atomically.

`DistributedRegistry` keeps an eventually consistent replica on each *node*. A registration takes these steps:

1. `distributed` stores an `entry` in a table in the C++ core. If signatures are enabled, `signing` signs it.
2. `upkeep` runs rounds of gossip, which `links` sends over a `peercore.Node`, or `callbacks` hands to the application.
   `announcements` sends the new entry ahead of the next round.
3. On the receiving node, `validation` and `ownership` check the signature, if required. The table merges the entry,
   and `refusals` logs what was rejected.

Terms:

- An *entity* is v1.2's word for an agent. A *capability* is a name for something that it can do.
- A *digest* summarizes a node's entries, so that another node can tell which ones differ.
- A *tombstone* is the entry of a removed agent. It keeps gossip from bringing the agent back.
- A `vector_clock` and a hybrid logical clock (*HLC*) order the versions of an entry.
"""

from functools import partial

from peercore.base import submodules

__getattr__ = partial(submodules.load, __name__)
__dir__ = partial(submodules.names, __name__)
