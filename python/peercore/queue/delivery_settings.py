"""What a DeliveryWorker is told, what it needs of a queue, and what it counts."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from peercore.queue.handle import Watcher
    from peercore.queue.messages import Claim


class LeasingQueue(Protocol):
    """What a worker needs of `PersistentOfflineQueue`."""

    async def initialize(self) -> None: ...
    async def cleanup_expired(self, max_age_days: int = 7) -> int: ...
    async def _claim(
        self,
        owner: str,
        *,
        lease_s: float,
        recipients: int,
        per_recipient: int,
        after: str = "",
        named: dict[str, bool] | None = None,
        in_order: bool = True,
    ) -> Claim: ...
    async def _renew(self, owner: str, message_ids: list[str], lease_s: float, alone: bool = False) -> list[str]: ...
    async def _release(self, owner: str, message_ids: list[str]) -> int: ...
    async def _complete(self, message_id: str, owner: str) -> bool: ...
    async def _fail(self, message_id: str, error: str, owner: str, give_up: bool = False) -> str: ...
    def _now(self) -> int | None: ...
    def _watch(self, callback: Watcher) -> None: ...
    def _unwatch(self, callback: Watcher) -> None: ...


@dataclass(frozen=True)
class Settings:
    """What a worker was told; see DeliveryWorker. Times in seconds."""

    name: str
    concurrency: int
    per_recipient: int
    lease_seconds: float
    in_order: bool
    poll_interval: float
    send_timeout: float | None
    drain_timeout: float | None
    cleanup_interval: float | None
    on_delivered: Callable[..., Any] | None
    on_failed: Callable[..., Any] | None
    on_dead: Callable[..., Any] | None
    clock: Callable[[], float]


@dataclass
class Counters:
    """Numbers of a worker since it was made, over all its runs."""

    claimed: int = 0
    delivered: int = 0
    retried: int = 0
    dead: int = 0
    lost_leases: int = 0
    released: int = 0
    expired: int = 0
    corrupt: int = 0
    timed_out: int = 0
    hook_errors: int = 0
    cleaned: int = 0
    queue_errors: int = 0
