"""Links between native peers: an identity, an encrypted connection, messages and requests over it."""

from functools import partial

from peercore.base import submodules

__getattr__ = partial(submodules.load, __name__)
__dir__ = partial(submodules.names, __name__)
