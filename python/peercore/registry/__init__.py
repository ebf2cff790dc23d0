"""The parts of the distributed registry and of the one with a file. Import them from `peercore.services`' modules."""

from functools import partial

from peercore.base import submodules

__getattr__ = partial(submodules.load, __name__)
__dir__ = partial(submodules.names, __name__)
