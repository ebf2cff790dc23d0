"""Native services under v1.2's names: `peercore.services.rate_limiter` stands for `services.rate_limiter`."""

from functools import partial

from peercore.base import submodules

__getattr__ = partial(submodules.load, __name__)
__dir__ = partial(submodules.names, __name__)
