"""The sleeping member's side of waking: registers its push subscription, and implements `Mesh.catch_up`.

A sender may leave mail at any hub, so every hub that allows the subscription's origin gets the subscription. A woken
program must also know when it may stop again. The hubs deliver their mail unasked, so `catch_up` only polls them until
nothing is due, and then syncs the spaces. `waker.py` responds to both kinds of request.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from peercore.agents.interruption import Interruption
from peercore.base import clock
from peercore.base.attempts import Attempts
from peercore.base.waiting import poll_until
from peercore.mailbox.errors import NotAllowed
from peercore.members import Entry, Members
from peercore.mesh.mail.dispatcher import is_in_handler
from peercore.mesh.member_list import REMOVED, Member, logger
from peercore.mesh.wake.subscription import REQUEST_TYPE, SECTION, Subscription, signing_key_of
from peercore.node.errors import NodeClosed, NodeError
from peercore.node.protocol import Protocol

if TYPE_CHECKING:
    from peercore.mesh.mail import Mail
    from peercore.node.node import Node

_FAILURES = (NodeError, OSError)
_REQUEST_TIMEOUT_S = 10.0
_SILENCE_S = 5.0  # `catch_up` stops waiting for a hub after this much silence, if another hub is done
_STOP_TIMEOUT_S = 1.0  # how long a stop waits for registrations in progress


@dataclass
class _HubProgress:
    """How far one `catch_up` has got with one hub."""

    heard_at: float = field(default_factory=lambda: clock.monotonic())
    has_responded: bool = False
    is_done: bool = False
    refusal: str | None = None  # why the hub does not have the subscription


class Sleeper(Protocol):
    """Keeps the subscription `wake` registered at the hubs. If it is None, an earlier run's is withdrawn."""

    def __init__(self, node: Node, mail: Mail, wake: Mapping[str, Any] | None) -> None:
        super().__init__(node)
        self._mail = mail
        self._members = mail.members
        self._membership = Members.of(node)
        self._subscription: Subscription | None = None
        self._hubs: dict[str, list[Any]] = {}  # the allowed origins of each live hub, by peer id
        self._registrations: dict[str, asyncio.Task[None]] = {}
        if wake is not None:
            if not mail.has_disk:
                raise ValueError(
                    "wake= needs a state directory, because an ephemeral member gets a new identity at each start"
                )
            from peercore.mesh.wake import push

            self._subscription = push.checked(Subscription.from_browser(wake, node.identity))

    def public_key(self) -> str:
        """Return the key with which a program subscribes."""
        from peercore.mesh.wake import push

        return push.public_key_of(signing_key_of(self.node.identity))

    def on_start(self) -> None:
        """Follow the hubs' records."""
        self._hubs = {}
        self._registrations = {}
        self._unwatch = self._membership.watch(self._on_entry)
        for entry in self._membership.all():
            self._on_entry(entry)

    def on_stop(self) -> None:
        """Stop following them."""
        self._unwatch()

    async def __aexit__(self, *exception: object) -> None:
        try:
            if self._registrations and self._subscription is not None:
                await asyncio.wait(self._registrations.values(), timeout=_STOP_TIMEOUT_S)
        finally:
            await super().__aexit__(*exception)

    async def catch_up(self, timeout: float, sync_spaces: Callable[[], Awaitable[None]]) -> None:
        """As `Mesh.catch_up`."""
        if is_in_handler():
            raise RuntimeError("catch_up cannot be called from a mail handler, because it waits for those handlers")
        if self._members.own.is_removed:
            raise NotAllowed(REMOVED)

        def on_member(member: Member) -> None:
            if member is self._members.own and member.is_removed:
                wait.end_with(NotAllowed(REMOVED))

        wait = Interruption()
        unwatch = self._members.watch(on_member)
        try:
            await self._catch_up(timeout, sync_spaces)
        except asyncio.CancelledError:
            wait.check()  # raises NotAllowed if the removal caused the cancellation
            raise
        finally:
            unwatch()

    async def _catch_up(self, timeout: float, sync_spaces: Callable[[], Awaitable[None]]) -> None:
        end = clock.monotonic() + timeout
        refusals = await self._poll_hubs(timeout)
        await self._mail.drain()
        try:
            await asyncio.wait_for(sync_spaces(), max(end - clock.monotonic(), 0.01))
        except TimeoutError:
            raise TimeoutError(
                f"the mail is handled, but the spaces are not synchronized after {timeout:g} s"
            ) from None
        if all(refusals):
            raise NotAllowed(f"no hub has accepted the subscription: {'; '.join(map(str, refusals))}")

    # -- the subscription

    def _on_entry(self, entry: Entry) -> None:
        """Register at a hub that has come up or changed its origins, and forget one that is down."""
        hub = entry.peer_id
        origins = entry.sections.get(SECTION)
        is_hub = hub != self.node.peer_id and (member := self._members.get(hub)) is not None and member.is_hub
        if not (is_hub and entry.is_living and type(origins) is list):
            origins = None
        if origins == self._hubs.get(hub):
            return

        if task := self._registrations.pop(hub, None):
            task.cancel()
        if origins is None:
            del self._hubs[hub]
        else:
            self._hubs[hub] = origins
            self._registrations[hub] = self.spawn(self._register_with_retries(hub, origins))

    async def _register_with_retries(self, hub: str, origins: list[Any]) -> None:
        async for _ in Attempts(0.2, 60.0):
            with suppress(*_FAILURES):
                if refusal := await self._register(hub, origins):
                    logger.warning("Mail at one hub will not wake this member: %s", refusal)
                return

    async def _register(self, hub: str, origins: list[Any]) -> str | None:
        """Send or withdraw the subscription. If this member has one and the hub does not take it, return why.

        The subscription is secret, so it is not sent to a hub that does not allow its origin.
        """
        own = self._subscription
        member = self._members.get(hub)
        name = member.name if member else hub
        fields = own.fields() if own is not None and own.origin in origins else None
        response = await self._request(hub, "subscribe", fields) if origins else None

        if own is None:
            return None
        if fields is None:
            return f"the push_origins of {name} do not include {own.origin}"
        match response:
            case ["stored", *_]:
                return None
        return f"{name} responds {response!r:.300}"

    async def _request(self, hub: str, *request: object) -> Any:
        return await self.node.request(hub, REQUEST_TYPE, request, timeout=_REQUEST_TIMEOUT_S)

    # -- catching up

    async def _poll_hubs(self, timeout: float) -> list[str | None]:
        """Wait until the living hubs have delivered, and return each one's refusal of the subscription."""
        by_hub: dict[str, _HubProgress] = {}
        tasks: list[asyncio.Task[None]] = []

        def is_over() -> bool:
            """Start polling any hub that has appeared, and return whether there is nothing left to wait for."""
            if not self.running:
                raise NodeClosed("the mesh has stopped")
            for hub in self._hubs.keys() - by_hub:
                by_hub[hub] = _HubProgress()
                tasks.append(self.spawn(self._poll_hub(hub, by_hub[hub])))
            silent_since = clock.monotonic() - min(_SILENCE_S, timeout / 2)
            pending = (each for hub, each in by_hub.items() if not each.is_done and hub in self._hubs)
            is_any_done = any(each.is_done for each in by_hub.values())
            return is_any_done and all(each.heard_at < silent_since for each in pending)

        try:
            await poll_until(is_over, timeout)
            if is_over():
                return [each.refusal for each in by_hub.values() if each.is_done]
        finally:
            for task in tasks:
                task.cancel()
        if any(each.has_responded for each in by_hub.values()):
            raise TimeoutError(f"a hub has responded, but mail still waits there after {timeout:g} s")
        has_hub = any(each.is_hub and each is not self._members.own for each in self._members.values())
        raise TimeoutError(f"no hub has responded within {timeout:g} s{'' if has_hub else ': this member knows none'}")

    async def _poll_hub(self, hub: str, progress: _HubProgress) -> None:
        # The number of the newest letter that is due. Later mail is not waited for, or steady traffic would never end.
        through: int | None = None
        async for _ in Attempts(0.01, 0.25):
            with suppress(*_FAILURES):
                if (origins := self._hubs.get(hub)) is None:
                    continue
                if not progress.has_responded:
                    progress.refusal = await self._register(hub, origins)
                match await self._request(hub, "due", self._mail.inbox.epoch, through):
                    case ["due", int() | None as through, *_]:
                        progress.has_responded = True
                        progress.heard_at = clock.monotonic()
                        progress.is_done = through is None
                if progress.is_done:
                    return
