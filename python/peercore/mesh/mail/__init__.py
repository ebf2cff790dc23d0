"""Messages between members: in order, once, and through hubs to those that sleep (docs/mesh/messages.md).

In this package a *letter* is a message with its serial number, and a *holder* is the sender or a hub that stores it.

1. `Mail.send` passes a letter to the `Route` of its receiver.
2. `Outgoing` offers it directly over the `Channel`. If the receiver does not acknowledge it in time, it is sealed and
   stored (`Box`, `Store`). The route then keeps offering it, and copies it to hubs, in the sequence that `Order` sets.
3. The receiver's `Inbox` opens the letter, and ignores it if it is a duplicate.
4. The `Dispatcher` runs the handler, and retries it as `RetryState` decides. `Crashes` detects poison messages.
5. A message that has finally failed goes to the `DeadLetterStore`, from where the `Replayer` can run it again.
6. The receiver marks the letter as handled (`Journal`, `Store`) and acknowledges it. The holders delete their copies.
"""

from peercore.mesh.mail.mail import Mail

__all__ = ["Mail"]
