"""Spaces: shared state and a signed event log, replicated among members (docs/mesh/spaces.md).

Members must be able to read and write while they are offline or partitioned, and agree afterwards without a leader.
Each has a full `Replica` of a space, with two *parts* that merge without conflicts: the state (state/) and the events
(events.py and event_*.py). The formats are in docs/internals/formats/spaces.md. One event takes this path:

1. `Mesh.space` (space.py) has replicas.py load or create the replica (replica.py). partners.py finds the other
   replicas.
2. `Space.append` queues the event in event_intake.py. It is signed in a batch (event_batch.py), and committed
   (event_log.py, event_store.py) to the database that all spaces share (store.py).
3. exchange.py pushes the batch through channel.py, to the partners that overlay.py selects.
4. Each of them checks the author (authors.py), and stores and forwards the batch. event_tail.py wakes the readers of
   its kind (event_reader.py).
5. A replica that has missed the push notices when exchange.py compares digests, and fetches the batch (event_pull.py).
6. If the author shuts down, handover.py first makes sure that another replica has its writes.

The command line and language models use spaces through commands.py, tools.py and mcp_server.py.

Terms:

- A *holder* is a live peer with a replica (or *copy*) of a space, and a *partner* is a holder with a link to this one.
  A *greeting* is the "hello" request that tells a peer about a replica. A *hub* replicates any space it is greeted for.
- A space's *tag* is the short form of its id. A peer's *record* is its gossiped membership entry, which lists its tags.
- *News* is a change that is pushed without an acknowledgement. A *pull* fetches whatever a replica lacks.
- A `Frame` is the set of services that a part gets from its replica (part.py).
- A *run* lasts from a start to a stop. A *folder* is a state directory, and an *ephemeral* member has none.
- A *batch* is consecutive events of one author. A *chain* is the batches of one run of an author, and its *tip* is the
  last of them. A *place* is a sort key in one replica's reading order. A *piece* is a page of batches of limited size.
- A *hole* is a range of a chain that is not stored. It was either pruned here, or is a *gap*: skipped, because the
  other replicas had pruned it before this one got it.
"""
