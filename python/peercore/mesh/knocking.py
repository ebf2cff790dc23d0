"""The client side of joining: gets this node accepted by members that do not know it yet.

Members reject links from unknown peers, so the first contact is a knock, to which `door.py` responds. `Participant`
calls `join` once, to exchange a ticket for a proof of membership. At every start it calls `keep_entering`, which
presents that proof and then lets the membership open a link.

Saved addresses may be stale, so several are tried in parallel. If an unexpected node responds at one, it is used too,
but only after it has proved that it is a member.
"""

from __future__ import annotations

import asyncio
import itertools
from collections import defaultdict
from collections.abc import Callable, Coroutine
from contextlib import ExitStack, suppress
from typing import Any

from peercore import cbor
from peercore.base import clock, randomness
from peercore.base.attempts import Attempts
from peercore.base.log_throttle import LogThrottle
from peercore.base.race import first_success
from peercore.members import Members
from peercore.mesh.errors import InvalidTicket
from peercore.mesh.member_list import logger
from peercore.mesh.roster import Roster
from peercore.mesh.statements import Admission, Application, Invitation
from peercore.mesh.ticket import MAX_ATTEMPTS, Contacts, check_unexpired
from peercore.node.errors import WrongPeerError
from peercore.node.node import Node
from peercore.node.protocol import Protocol
from peercore.signed import fields

VERSION = 1
MAX_BYTES = 16_000  # the size limit of a response

# The kinds of request (docs/internals/formats/mesh.md, "Credentials").
JOIN = "join"
PROVE = "prove"
IDENTIFY = "identify"

# The verdicts with which a response begins.
ADMITTED = "admitted"
INVALID = "invalid ticket"
REMOVED = "removed"
UNAVAILABLE = "unavailable"

_HEAD_START_S = 0.1
"""The delay before the next address is dialled in parallel."""
_ADMISSION_S = 2.0
"""The time that a member gets for an application, on top of the network delay, before the next is asked too."""
_MAX_CAUSES_SHOWN = 4
_PAUSE_S = 1.0
"""The delay between two knocks at a peer that keeps rejecting the link."""
_MAX_PAUSE_S = 15.0
_VACATED_PROBE_S = 3.0
"""The interval between knocks at addresses where a dial did not find the expected member."""


class Knocker(Protocol):
    """Knocks at the `Door` of others. `credentials` are set once this node has some."""

    def __init__(self, node: Node, roster: Roster) -> None:
        super().__init__(node)
        self.credentials: list[Any] | None = None
        self._roster = roster
        self._knocking: set[str] = set()  # the peers for which `_introduce` is running
        self._reached: dict[str, list[str]] = {}  # the last member that has accepted the credentials, and where
        self._vacated: dict[str, str] = {}  # address -> the member that was expected there, but not found
        self._throttle = LogThrottle(3, 60.0)

    async def join(self, application: Application, contacts: Contacts) -> tuple[list[Admission], Contacts]:
        """Return the joiner's proof of membership, and where it got that. Raises InvalidTicket or ConnectionError."""

        async def apply(peer_id: str, address: str) -> tuple[list[Admission], Contacts]:
            if len(contacts) == 1:
                return await self._apply(application, peer_id, address)

            # Every member that gets the application signs an admission, which all then verify and store forever. So
            # only a harmless request is sent in parallel, and those who respond get the application one at a time.
            asked_at = clock.monotonic()
            await self._ask(peer_id, address, IDENTIFY, application.invitation.mesh_id)
            turn_s = _ADMISSION_S + 2 * (clock.monotonic() - asked_at)
            async with member_locks[peer_id]:
                with ExitStack() as turn:
                    await application_lock.acquire()
                    turn.callback(application_lock.release)
                    # Release the lock early if this member is slow, without cancelling the request.
                    turn.callback(self.call_later(turn_s, turn.close).cancel)
                    return await self._apply(application, peer_id, address)

        async def apply_to_anybody(peer_id: str, address: str) -> tuple[list[Admission], Contacts]:
            """Apply at an address. If another member listens there, try it and the contacts that it names."""
            try:
                return await apply(peer_id, address)
            except WrongPeerError as error:
                found = {error.answered: [address]}
                invitation = application.invitation
                if error.answered not in contacts:
                    try:
                        found |= await self._identify(Roster(invitation.mesh_id), error.answered, address, invitation)
                    except OSError, ValueError:
                        raise error from None
            return await _first_of(found, apply)

        application_lock = asyncio.Lock()
        member_locks = defaultdict[str, asyncio.Lock](asyncio.Lock)  # or a member would get a turn for each address
        try:
            return await _first_of(contacts, apply_to_anybody)
        except ConnectionError as error:
            check_unexpired(application.invitation)
            who = "its inviter" if application.invitation.uses else "its inviter or a hub"
            raise ConnectionError(f"cannot join: the ticket needs {who} to be up and reachable ({error})") from None

    async def enter(self, contacts: Contacts) -> None:
        """Present the credentials until one contact accepts them. Raises ConnectionError."""
        await _first_of(contacts, self._enter)

    def keep_entering(self, contacts: Callable[[], Contacts]) -> asyncio.Future[bool]:
        """Call `enter` in the background, now and whenever this node has no neighbour.

        The returned future says whether the first round reached anybody.
        """
        first: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self.spawn(self._keep_entering(contacts, first))
        return first

    async def _keep_entering(self, contacts: Callable[[], Contacts], first: asyncio.Future[bool]) -> None:
        async for attempt in Attempts(_PAUSE_S, _MAX_PAUSE_S):
            is_connected = False
            with suppress(ConnectionError):
                if not Members.of(self.node).neighbours:
                    await self.enter(contacts())
                is_connected = True
                attempt.succeeded()
            if not first.done():
                first.set_result(is_connected)

    async def find_addresses(self, peer_id: str) -> list[str]:
        """Return where a knock has reached the peer. As a mere hint, a Unix socket would not be dialled."""
        return [] if Members.of(self.node).is_standing_by else self._reached.get(peer_id, [])

    def on_start(self) -> None:
        """Forget the knocks of an earlier run."""
        self._knocking.clear()
        self._vacated = {}
        self.every(_VACATED_PROBE_S, self._probe_vacated)

    def on_dial_failed(self, peer_id: str, address: str, cause: str) -> None:
        """Introduce this node to a member that rejected it, or remember an address that its member has vacated."""
        if cause == "gone" and self.credentials:
            self._vacated[address] = peer_id
        elif cause == "refused" and self.credentials and peer_id not in self._knocking:
            self._knocking.add(peer_id)
            self.spawn(self._introduce(peer_id, address))

    async def _probe_vacated(self) -> None:
        """Knock at one random vacated address, in case another member listens there now.

        Members that have swapped addresses may have found each other only in pairs. Each then has a neighbour and stops
        searching, so the mesh would stay partitioned.
        """
        vacated, self._vacated = self._vacated, {}
        if vacated and Members.of(self.node).neighbours:
            address = randomness.source.choice(list(vacated))
            with suppress(OSError, ValueError):
                await self._enter(vacated[address], address)

    async def _introduce(self, peer_id: str, address: str) -> None:
        try:
            with suppress(OSError, ValueError):  # the next refusal leads here again
                await self._prove(peer_id, address)
            await asyncio.sleep(_PAUSE_S)
        finally:
            self._knocking.discard(peer_id)

    async def _apply(self, application: Application, peer_id: str, address: str) -> tuple[list[Admission], Contacts]:
        """Send the application to one member, and verify the returned proof in a scratch roster."""
        verdict, content = await self._ask(peer_id, address, JOIN, application.record)
        if verdict != ADMITTED:
            raise (InvalidTicket if verdict == INVALID else ConnectionError)(_printable(content))
        trial = Roster(application.invitation.mesh_id)
        proof = trial.read_proof(application.peer_id, content)
        trial.add(proof)
        if proof[0].id != trial.mesh_id or application.peer_id not in trial.members:
            raise ConnectionError("its admission record is invalid")
        return proof, {peer_id: [address]}

    async def _identify(self, roster: Roster, peer_id: str, address: str, ticket: Invitation | None = None) -> Contacts:
        """Have a node prove its membership, before it gets this node's credentials or may refuse its ticket.

        Return those who can redeem the ticket, as far as that member knows.
        """
        verdict, content = await self._ask(peer_id, address, IDENTIFY, ticket.record if ticket else roster.mesh_id)
        if verdict != ADMITTED:
            raise ConnectionError("it did not prove that it is a member")
        records, listed = fields(content, list, list)
        roster.add(roster.read_proof(peer_id, records))
        if peer_id not in roster.members:
            raise ConnectionError("it is not a member")
        return dict(fields(each, str, [str]) for each in listed)

    async def _enter(self, peer_id: str, address: str) -> None:
        """Join through whichever member listens at an address."""
        try:
            return await self._prove(peer_id, address)
        except WrongPeerError as error:
            if error.answered == self.node.peer_id:
                raise
            peer_id = error.answered
        await self._prove(peer_id, address)

    async def _prove(self, peer_id: str, address: str) -> None:
        """Present the credentials to one member, and have the membership link to it. Raises ConnectionError."""
        if peer_id not in self._roster.members:
            await self._identify(self._roster, peer_id, address)
        verdict, content = await self._ask(peer_id, address, PROVE, self.credentials)
        if verdict == ADMITTED and peer_id in self._roster.members:
            self._reached = {peer_id: [address]}
            return Members.of(self.node).suggest(peer_id, [address])

        if verdict == REMOVED:
            self._roster.add(self._roster.read(*fields([content], [bytes])))
        elif verdict != ADMITTED and self._throttle.admit() is not None:
            logger.warning(
                "%s rejected the connection: %s", self._roster.names.get(peer_id, peer_id), _printable(content)
            )
        raise ConnectionError("it rejected this member")

    async def _ask(self, peer_id: str, address: str, kind: str, content: object) -> list[Any]:
        response = await self.knock(address, peer_id, cbor.encode([VERSION, kind, content]))
        return fields(cbor.decode(response), str, (str, list))


async def _first_of[Result](contacts: Contacts, attempt: Callable[[str, str], Coroutine[Any, Any, Result]]) -> Result:
    """Return the first result of ``attempt(peer_id, address)``. Raises InvalidTicket at once, or ConnectionError."""
    # Try every member's first address before anybody's second.
    by_member = [[(peer_id, address) for address in addresses] for peer_id, addresses in contacts.items()]
    interleaved = itertools.chain.from_iterable(itertools.zip_longest(*by_member))
    waiting = [target for target in interleaved if target][:MAX_ATTEMPTS]
    causes: list[str] = []

    async def outcome_of(target: tuple[str, str]) -> list[Result] | None:
        try:
            return [await attempt(*target)]  # in a list, since a result of None would count as a failure
        except InvalidTicket:
            raise
        except (OSError, ValueError, ImportError) as error:
            causes.append(_printable(error if target[1] in str(error) else f"{target[1]}: {error}"))
            return None

    if outcome := await first_success(waiting, outcome_of, _HEAD_START_S):
        return outcome[0]
    raise ConnectionError("; ".join(causes[:_MAX_CAUSES_SHOWN]) or "no address is known")


def _printable(text: object) -> str:
    """Make untrusted text safe for a log line or an error message."""
    return "".join(each if each.isprintable() else " " for each in str(text)[:300])
