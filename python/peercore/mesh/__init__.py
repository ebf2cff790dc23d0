"""A mesh: processes that join with a ticket, and then reach each other by name, without a central server.

Since no server keeps the member list, each member derives it from signed *statements*, which all members replicate.
`mesh.py` has the public class, `sync_mesh.py` its synchronous form, and `participant.py` the start and the stop.

A new member joins like this:

1. An admin's `invite` (`participant.py`) signs an invitation (`statements.py`) and wraps it in a ticket (`ticket.py`).
2. The new member may not open a link yet. It sends a *knock*, a single request outside any link (`knocking.py`).
3. The inviter's *door* (`door.py`) checks the ticket, counts its use (`uses.py`), and signs an *admission*.
4. The *roster* (`roster.py`) is the set of valid statements. It takes the admission, and assigns the name
   (`naming.py`). `roster_sync.py` replicates it and saves it in the *folder*, the member's state directory
   (`folder.py`).
5. `access.py` and `guard.py` now allow links. Over these, `peercore.members` (the *membership*) gossips who is alive,
   and each node's signed *record* with its addresses. `member_list.py` combines that with the roster.

Calls (`agents.py`), `mail/`, `spaces/` and `tasks/` build on that list. Most parts are a `node.protocol.Protocol`:
`claim` registers a message handler, and the node calls hooks such as `on_start` and `on_link`.

Terms (docs/internals/layout.md has more):

- A *run* is the lifetime of a member from one start to its end.
- A *lasting* member has a state directory. An *ephemeral* one, or *visitor*, has none, and a new key for each run.
- A *counted* ticket has limited uses, and only its inviter redeems it. A *reusable* ticket is unlimited.
- A *hub* is a well-reachable member that relays connections, stores mail and redeems reusable tickets for the others.
- A *proof* is the chain of admissions from the founder to a member.
- A *removal* ends a member or a ticket. It also *voids* the admissions made through them, except those it lists.
- A *note* is an inviter's statement about a ticket. It reserves a name, and counts the ephemeral members who used it.
- A *delegate* is a node that acts for a member under a temporary key, as the commands of the CLI do.
"""
