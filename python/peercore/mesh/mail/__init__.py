"""Reliable messages between members: the implementation of `Mesh.send` and `Mesh.on` (docs/mesh/messages.md).

A sender's messages must be handled in order and without duplicates, even if the receiver is offline, or is never online
at the same time as the sender. They are therefore stored until acknowledged, and copied to *hubs*: members that stay
online and forward them. The formats are in docs/internals/formats/mesh_mail.md.

1. `Mail.send` (mail.py) passes a message to the `Route` of its receiver (route.py).
2. outgoing.py offers it directly, through channel.py. If the receiver does not acknowledge it in time, it is sealed
   (letter.py) and stored (box.py, store.py). The route keeps offering it and copies it to hubs, as order.py directs.
3. At the receiver, inbox.py opens the letter, and ignores it if it is a duplicate.
4. dispatcher.py runs the handler, and retries it as retries.py decides. crashes.py detects poison messages.
5. A message that has finally failed is kept by dead_letters.py, from where replayer.py can run it again.
   overflow.py tracks those that find no room. retry_file.py lists the retries for the command line.
6. The receiver marks the letter as handled (journal.py, store.py) and acknowledges it. The holders delete their copies.

Terms:

- A *letter* is a message with its serial number. *Sealing* signs it and encrypts it for its receiver, which gives its
  *envelope*. A *holder* is the sender, or a hub that stores the letter.
- An *offer* is a request that delivers letters. The receiver returns a *verdict* on each: handled, refused for good, or
  *skipped* for now, usually because its type has no handler yet.
- The receiver's *epoch* is a random token that changes when skipped letters are worth offering again. A holder sends
  the epoch of its skips with each offer, as `skipped_in`, and is told to *rewind* if that is out of date.
- A *mark* is the bit that records a letter as handled.
- A *lane* holds the letters that must stay in order, normally those of one sender. Lanes are delivered concurrently.
- A *run* is a member's lifetime from a start to a stop. A *folder* is a state directory. An *ephemeral* member has
  none, so each of its processes has a new key, and cannot read what was sealed for an earlier one.
- The *gate* (node/gate.py) says whether the member is starting, running or shutting down.
"""

from peercore.mesh.mail.mail import Mail

__all__ = ["Mail"]
