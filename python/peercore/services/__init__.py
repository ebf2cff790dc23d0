"""peercore's services under the module names of v1.2, the Python package ``services`` that they replace.

An application that was written for v1.2 must run unchanged. It imports names from v1.2's modules, patches their
globals, and loads pickles that name them. Each module here therefore has the names and signatures of its counterpart:
`peercore.services.rate_limiter` stands for ``services.rate_limiter``.

For example, after `peercore.install`, ``from services.rate_limiter import TokenBucketRateLimiter`` works like this:

1. The import hook in `peercore.overlay` returns this package's `rate_limiter` instead of the application's file.
2. `rate_limiter` re-exports the class from `peercore.ratelimit`, which implements it. The module itself holds what v1.2
   keeps at module level, such as the process-wide default limiter.

The other main services are thin modules too:

- `registry`, `distributed_registry` and `entry_validator` export `peercore.registry`.
- `message_router` and `multi_hop_router` export `peercore.routing`.
- `connection_pool` exports `peercore.pool`.
- `persistent_offline_queue` and `message_queue` export `peercore.queue`.

The smaller services, such as `chunked_transfer` and `group_messaging`, are implemented in their modules here.

Where peercore's behaviour differs on purpose, the option ``compat="v1.2"`` selects v1.2's. Old-style annotations such
as ``Optional[str]`` are part of v1.2's signatures. A *graft* replaces single names in a v1.2 module that otherwise
stays in use, as with the methods in `peer_messaging`.
"""

from functools import partial

from peercore.base import submodules

__getattr__ = partial(submodules.load, __name__)
__dir__ = partial(submodules.names, __name__)
