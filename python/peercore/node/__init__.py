"""Encrypted links between peers, and `Protocol`, the base class for your own protocols on those links."""

from functools import partial
from typing import TYPE_CHECKING, Any

from peercore.base import submodules

if TYPE_CHECKING:
    from peercore.node.bandwidth import Bandwidth
    from peercore.node.errors import MessageTypeInUse
    from peercore.node.protocol import Protocol, Timer

__all__ = ["Bandwidth", "MessageTypeInUse", "Protocol", "Timer"]
_MODULES = {"Bandwidth": "bandwidth", "MessageTypeInUse": "errors"}
__dir__ = partial(submodules.names, __name__)


def __getattr__(name: str) -> Any:
    if name in __all__:
        return getattr(submodules.load(__name__, _MODULES.get(name, "protocol")), name)
    return submodules.load(__name__, name)
