"""Messages between members: in order, once, and through hubs to those that sleep (docs/mesh/messages.md)."""

from peercore.mesh.mail.mail import Mail

__all__ = ["Mail"]
