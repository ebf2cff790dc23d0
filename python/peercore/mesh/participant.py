"""The base class of `Mesh` and of the CLI's `DelegatedMesh`: start and stop, calls, and admin operations.

A start opens the state directory, starts the node, redeems the ticket if the directory is new, loads the roster, starts
the parts, and contacts the other members. Each step pushes its cleanup on one exit stack, which a failed start or
`stop` unwinds. The node's gate (`node/gate.py`) holds the application's handlers back until all parts work.

Subclasses append to `_parts` and `_section`, and override `_start_node`, `_settle`, `_meet` and `_end_user_code`.

`remove` and `revoke` first collect admissions from other members. `survey.py` explains why.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from datetime import timedelta
from typing import Any

from peercore import __version__
from peercore.agents import rpc
from peercore.agents.access import delegate
from peercore.agents.core import NODE_DEFAULTS
from peercore.agents.interruption import Interruption
from peercore.agents.items import Items
from peercore.base import clock, life_cycle
from peercore.base.options import check_int, check_text, read_duration, read_flag
from peercore.base.waiting import is_set_within, poll_until
from peercore.identity import Identity
from peercore.members import Members
from peercore.mesh.access import Access
from peercore.mesh.address_book import AddressBook
from peercore.mesh.agents import MeshAgents
from peercore.mesh.errors import InvalidTicket
from peercore.mesh.folder import Folder
from peercore.mesh.guard import Guard
from peercore.mesh.knocking import Knocker
from peercore.mesh.member_list import REMOVED, SECTION, Member, MemberList, logger
from peercore.mesh.names import check_name, host_name
from peercore.mesh.roster import Roster
from peercore.mesh.roster_sync import RosterSync
from peercore.mesh.statements import Admission, Invitation, KnownTicket, Removal
from peercore.mesh.survey import Survey
from peercore.mesh.ticket import Contacts, Ticket, contacts_for
from peercore.node.errors import NodeClosed, UnknownPeer
from peercore.node.gate import Stage, awaited_by
from peercore.node.node import Node
lazy from peercore.mesh.mail.retirement import warning_about_mail_at

_FIRST_EXCHANGE_S = 15.0
"""The timeout for linking and exchanging lists after a successful knock. That takes up to eight round trips."""
_SPREAD_S = 5.0  # how long to wait until another member has a removal
_SPREAD_NAME_S = 2.0  # the same for a note that reserves a name
_FLEET_DIAL_S = 1.0  # short, because ephemeral members are often gone for good
_FLEET_EXCHANGE_S = 2.0
_FEW_MEMBERS = 16  # among more, the first search may end before it gets to the ephemeral ones
_UNLIMITED = 2**62  # caps a ticket's uses and expiry, so that they fit a 64-bit integer


class Participant:
    """A node in a mesh. It is the folder's member if `identity` is the folder's, and otherwise its delegate."""

    node: Node
    members: MemberList
    agents: MeshAgents

    _search_s = 3.0
    """How long a later start waits for any member to respond. The search then goes on in the background."""

    def __init__(
        self, folder: Folder, identity: Identity, ticket: Ticket | None, name: str | None, options: dict[str, Any]
    ) -> None:
        if "allow" in options:
            raise TypeError(
                "Mesh does not accept allow=, because only members can connect; "
                "to restrict an agent's callers, pass allow= to register_agent"
            )
        self._folder = folder
        self._ticket = ticket
        self._own_id = folder.identity.peer_id
        self._wanted_name = host_name() if name is None else check_name(name)
        self._delegation = None if identity is folder.identity else delegate(folder.identity, identity.peer_id)
        self._roster = Roster()
        self._access = Access(self._roster)

        options = NODE_DEFAULTS | options
        self.node = Node(identity, None, allow=self._access.admits, **options)
        # Do not warn of internal messages without a handler. They are normal while this member starts or stops, when
        # they are meant for its last run, and when they come from a later release.
        self.node._handlers.quiet_prefixes = ("peercore.",)
        self._gate = self.node._gate
        self._gate.enter(Stage.CLOSED)

        self._membership = Members.of(self.node)
        self.members = MemberList(self._access, self._membership)
        self.agents = MeshAgents(self.node, self.members, options["give_up_after"], self._delegation)
        self._guard = Guard(self.node, self._access, self._own_id)
        self._knocker = Knocker(self.node, self._roster)
        self._sync = RosterSync(self.node, self._roster, folder, self.members)
        self._survey = Survey(self.node, self._roster, self.members, folder, self._sync)
        self._address_book = AddressBook(self.node, self._roster, folder)

        self._parts: list[Any] = [self.agents]  # started in this order, and stopped in reverse
        self._section: dict[str, Any] = {}  # what a subclass adds to the mesh's section of this node's record
        self._exit: AsyncExitStack | None = None  # the steps of `stop`; None unless running
        self._starting: Interruption | None = None  # lets `stop` abort a start in progress
        self._life_cycle_lock = asyncio.Lock()

    # -- life cycle

    async def start(self) -> None:
        """Start this member and connect to the others. If the folder is new, first join or create the mesh.

        Raises
        ------
        InvalidTicket
            The ticket was refused.
        ConnectionError
            No member that can redeem the ticket was reached. The ticket can be used again.
        OSError, ValueError
            The folder is in use, is damaged or belongs to no mesh, or `Node.start` has failed.
        """
        async with self._life_cycle_lock, AsyncExitStack() as stack:
            if self.running:
                raise RuntimeError("this mesh has been started already")
            starting = self._starting = Interruption()
            try:
                while not await self._start(stack):
                    self._gate.enter(Stage.CLOSED)
                    await self._join_again()
                    await stack.aclose()

                self._exit = stack  # so that it counts as running
                self._gate.enter(Stage.PREPARING)
                await asyncio.sleep(0)  # for the callbacks of `on_member` that have waited
                await self.agents.host.prepare()
                stack.push_async_callback(self._end_user_code)
                self._exit = stack.pop_all()
            except asyncio.CancelledError:
                starting.check()  # raises NodeClosed if `stop` caused the cancellation
                raise
            finally:
                self._starting = None
                if self._exit is stack:  # the start failed while preparing
                    self._exit = None
                self._gate.enter(Stage.OPEN if self.running else Stage.CLOSED)

    async def stop(self) -> None:
        """Tell the other members that this member leaves, and release the folder.

        Running tasks, calls and handlers first get their grace periods, in which they can use the whole mesh. You can
        call this method at any time. A handler that awaits it is not waited for.
        """
        if not self.node._runtime.has_outlived_its_loop():
            self.node._runtime.check_loop()
        if self._starting is not None:
            self._starting.end_with(NodeClosed("the mesh was stopped while it started"))
        if self.running:
            if call := awaited_by.get()():
                # An agent's generator or tool is calling. Its task is cancelled with the agent, so stop in another.
                self._gate.held_up[call] += 1
                return await asyncio.shield(self.stop())
            self._gate.stoppers.add(asyncio.current_task())
        async with self._life_cycle_lock:
            if self._exit is not None:
                try:
                    await self._exit.aclose()
                finally:
                    self._exit = None
                    self.members.own.status = "left"

    __aenter__ = life_cycle.enter
    __aexit__ = life_cycle.leave

    @property
    def running(self) -> bool:
        """Whether this member has started, and has not finished stopping."""
        return self._exit is not None

    async def _start(self, stack: AsyncExitStack) -> bool:
        """Make one attempt to start. Return False if the member is removed and must first redeem its new ticket."""
        self._gate.enter(Stage.STARTING)
        stack.callback(self._folder.close)
        await self._folder.open(is_exclusive=self._delegation is None)
        settings = await self._folder.settings()
        stack.push_async_callback(self.node.stop)
        await self._start_node(settings)
        await stack.enter_async_context(self._knocker)

        if is_new := "proof" not in settings:
            await self._settle()
            settings = await self._folder.settings()
        own = await self._load_roster(settings["proof"])
        has_new_ticket = self._ticket is not None and self._ticket.invitation != own.invitation
        if not (self.is_removed and has_new_ticket):
            await self._start_parts(stack)
            hints = _merged(self._ticket.contacts if self._ticket else {}, settings.get("contacts", {}))
            fleet = settings.get("fleet", {})
            await self._meet(_merged(hints, fleet), _FIRST_EXCHANGE_S if is_new else self._search_s)
            await self._find_fleet(fleet)
            await self._address_book.save()
        # This is evaluated again, since the other members may just have reported the removal.
        return not (self.is_removed and has_new_ticket)

    async def _end_user_code(self) -> None:
        """End the application's handlers. This is the first step of a stop, so all parts still work."""
        self._gate.enter(Stage.CLOSED)

    async def _join_again(self) -> None:
        """Replace an admission that has become void."""
        if self._roster.is_banned(self._own_id):
            raise InvalidTicket(
                f"the member in {self._folder.path} was removed: use the ticket with a new state directory"
            )
        proof, contacts = await self._join()
        if self._roster.removal_against(proof):
            raise ConnectionError("cannot join again: the contacted member has not learned of a removal yet")
        await self._folder.set(proof=[each.record for each in proof], contacts=contacts)

    async def _join(self) -> tuple[list[Admission], Contacts]:
        """Redeem the ticket. Return the proof of membership, and the contacts to save for later starts."""
        if (ticket := self._ticket) is None:
            raise self._folder.without_mesh()
        application = await ticket.apply(self._folder.identity, self._wanted_name, self._folder.path is not None)
        proof, reached = await self._knocker.join(application, ticket.contacts)
        return proof, _merged(reached, ticket.contacts)

    async def _start_node(self, settings: dict[str, Any]) -> None:
        await self.node.start()

    async def _settle(self) -> None:
        """Join the mesh, and save the proof in the new state directory."""
        proof, contacts = await self._join()
        await self._folder.settle(proof, contacts=contacts)

    async def _load_roster(self, records: object) -> Admission:
        """Load the roster, put this node's credentials into its record, and return the member's admission."""
        try:
            proof: list[Admission] = self._roster.read_proof(self._own_id, records)
        except ValueError as error:
            raise self._folder.unusable(f"it is damaged, or belongs to another key: {error}") from None
        if self._ticket and self._ticket.invitation.mesh_id != proof[0].id:
            raise InvalidTicket(
                f"the ticket belongs to another mesh, not the one in {self._folder.path}: use a new state directory"
            )

        self._roster.mesh_id = proof[0].id
        await self._sync.load(proof)
        self._knocker.credentials = [records, self._delegation]
        about = {"credentials": self._knocker.credentials, "version": __version__}
        self._membership.set_section(SECTION, self._section | about)
        self._membership.announce()
        self.members.set_own(proof)
        return proof[-1]

    async def _start_parts(self, stack: AsyncExitStack) -> None:
        for protocol in (self._guard, self._sync, self._survey, self._address_book):
            await stack.enter_async_context(protocol)
        self.members.list_the_rest()

        # Stop the node before the protocols above, because they must serve until the last link has closed.
        stack.push_async_callback(self.node.stop)
        for part in self._parts:
            await part.start()
            stack.push_async_callback(part.stop)
        self._membership.announce()
        self.members.refresh(self._own_id)

    async def _meet(self, hints: Contacts, timeout: float) -> None:
        """Search for another member and synchronize with it, so that `start` returns with a current member list."""
        reached = self._knocker.keep_entering(lambda: self._address_book.contacts(self._own_id, hints))
        await asyncio.wait([reached], timeout=timeout)
        has_reached_member = reached.done() and reached.result()
        if has_reached_member and await is_set_within(self._sync.has_compared, _FIRST_EXCHANGE_S):
            await self._membership.joined(_FIRST_EXCHANGE_S)
            await self._sync.settle(_SPREAD_NAME_S)  # the notes follow the record of whoever has them
            await self._address_book.ask_for_absent()

    async def _find_fleet(self, fleet: Contacts) -> None:
        """Dial the last run's ephemeral members if none is listed, as when two restarted members meet first."""
        is_command = self._delegation is not None
        if is_command or not fleet or self._address_book.sees_fleet:
            return
        has_dialled_all = not self._membership.neighbours and len(self.members) <= _FEW_MEMBERS
        if not has_dialled_all:
            with suppress(ConnectionError, TimeoutError):
                await asyncio.wait_for(self._knocker.enter(fleet), _FLEET_DIAL_S)
                await poll_until(lambda: self._address_book.sees_fleet, _FLEET_EXCHANGE_S)
        if not self.members.own.is_hub:  # a short-lived program would otherwise wait for them at every start
            self._address_book.expire_saved_fleet()

    def _check_running(self) -> None:
        if not self.running:
            raise NodeClosed("the mesh is not running: use `async with Mesh(…)`, or await mesh.start()")

    # -- this member and the others

    @property
    def name(self) -> str:
        """This member's name. It is known once the mesh has started."""
        if not self._roster.mesh_id:
            self._check_running()
        return self.members.own.name

    @property
    def is_removed(self) -> bool:
        """Whether this member has learned that it was removed from the mesh."""
        return bool(self._roster.mesh_id) and self._own_id not in self._roster.members

    async def call(
        self,
        target: str,
        method: str,
        params: Any = None,
        *,
        timeout: float | None = None,
        where: Callable[[Member], object] | None = None,
        prefer: str | None = None,
    ) -> Any:
        """Call an agent and return its result.

        The agent runs the call at most once. Cancelling the call cancels the agent's work.

        Parameters
        ----------
        target
            ``"member:agent"``, or only an agent's name or capability. If several living members provide the agent, the
            call prefers those without a low score, and then those in this member's region. Among the rest it takes the
            provider that runs the fewest of this member's calls.
        method, params
            The JSON-RPC method and its parameters, such as ``"tools/call"`` and a dict for an MCP server. Dataclasses
            and pydantic models in the params are sent as their JSON.
        timeout
            The seconds to wait for the result. None sets no limit.
        where
            A function of a `Member`. Only members for which it returns true may get the call.
        prefer
            With ``"coupled"``, the highest `coupling` decides between providers that are otherwise equal.

        Raises
        ------
        RpcError
            The agent has responded with an error, or the mesh could not complete the call. In the second case the
            error's ``data`` is ``{"may_have_run": bool}``.
        """
        if self._own_id not in self._roster.members and self.is_removed:
            raise rpc.Refused(rpc.INVALID_REQUEST, REMOVED)
        return await self.agents.call(target, method, params, timeout=timeout, where=where, prefer=prefer)

    def stream(
        self,
        target: str,
        method: str,
        params: Any = None,
        *,
        timeout: float | None = None,
        where: Callable[[Member], object] | None = None,
        prefer: str | None = None,
    ) -> Items:
        """Call an agent that yields, and return its items for ``async for``.

        The arguments are those of `call`, but `timeout` limits the wait for each item. The agent starts when the first
        item is awaited, and a slow reader slows it. Leaving the loop closes the agent's generator, and so does the
        result's ``aclose()``.

        Raises
        ------
        RpcError
            The agent does not yield, or as in `call`. The loop first gets the items that came before the error.
        """
        if self._own_id not in self._roster.members and self.is_removed:
            raise rpc.Refused(rpc.INVALID_REQUEST, REMOVED)
        return self.agents.stream(target, method, params, timeout=timeout, where=where, prefer=prefer)

    # -- admin operations

    async def invite(
        self,
        name: str | None = None,
        *,
        admin: bool = False,
        uses: int | None = 1,
        ttl: float | timedelta = 86400,
        work: int = 0,
    ) -> str:
        """Return a ticket with which another process joins the mesh. Keep the ticket secret.

        Parameters
        ----------
        name
            The new member's name. With None, the new member chooses its name. Rights are given by name, so the name of
            a removed member hands that member's rights on.
        admin
            Let the new member invite and remove members.
        uses
            How many members may join with the ticket. This member must be running when they join. With None, any number
            may join, and the mesh's present hubs can admit them too.
        ttl
            The seconds or timedelta until the ticket expires, or `math.inf`. Members that have joined stay after that.
        work
            The bits of proof of work that each new member must compute, up to 32. Each bit doubles the time to join.

        Raises
        ------
        NotPermitted
            This member is not an admin, or it asks for an admin's ticket and is not the founder.
        TypeError, ValueError
            An argument is invalid, or no member that could redeem the ticket has an address.
        """
        self.node._runtime.check_loop()
        self._check_running()
        if not isinstance(admin, bool):
            raise TypeError(f"admin must be True or False, got {admin!r}")
        own = self._roster.check_admin(self._own_id, "invite an admin" if admin else "invite", concerns_admin=admin)
        name = None if name is None else check_name(name)
        uses = None if uses is None else min(check_int("uses", uses), _UNLIMITED)
        expires_ms = int(min((clock.wall() + read_duration("ttl", ttl, allow_infinite=True)) * 1000, _UNLIMITED))

        secret = Identity.create()
        contacts = self._contacts_for_ticket(is_for_fleet=uses is None)
        terms = secret.public_key, name, admin, uses, expires_ms, check_int("work", work, minimum=0)
        invitation = Invitation.sign(self._folder.identity, self._roster.mesh_id, own.id, *terms)
        if name is not None:
            await self._reserve_name(name, invitation)
        return Ticket(invitation, secret, contacts).text()

    async def _reserve_name(self, name: str, invitation: Invitation) -> None:
        """Publish a note with the ticket's name, so that no admin gives that name to somebody else."""
        await self._folder.promise_name(invitation)
        await self._sync.load()
        await self._sync.spread(_SPREAD_NAME_S)
        if invitation.uses is None:
            return
        if name in self.members and self.members[name].is_lasting:
            logger.warning(
                "The name %s is taken. Unless that member is removed, the new member's name gets a suffix.", name
            )
        elif self.members.had_member(name):
            logger.warning(
                "The name %s belonged to a removed member. The new member inherits all its permissions.", name
            )

    async def revoke(self, ticket: str, *, force: bool = False) -> None:
        """Make a ticket invalid. Members that have joined with it stay, provided that this member knows of them.

        If another member can redeem the ticket, this member first compares its list with others. It waits up to 30
        seconds to reach one.

        Parameters
        ----------
        force
            Go on even if no other member has been reached since the start.

        Raises
        ------
        NotPermitted
            This member may not revoke the ticket.
        InvalidTicket
            The ticket is damaged, or belongs to another mesh.
        ConnectionError
            No other member has been reached since the start, so the list may be out of date. Nothing was changed.
        """
        self.node._runtime.check_loop()
        self._check_running()
        invitation = Ticket.read(ticket).invitation
        force = read_flag("force", force)
        if invitation.mesh_id != self._roster.mesh_id:
            raise InvalidTicket("the ticket belongs to another mesh")
        self._roster.check_revocation(self._own_id, invitation)
        await self._catch_up()
        known = await self._collect_admissions(None, [invitation], force)
        await self._apply_removals([self._roster.sign_revocation(self._folder.identity, invitation, known)])

    async def remove(self, name: str, *, revoke: bool = True, force: bool = False) -> None:
        """Remove a member for good, and close its links everywhere.

        If the member is an admin or a hub, or another member can redeem its ticket, this member first compares its
        list with others. It waits up to 30 seconds to reach one.

        Parameters
        ----------
        name
            The member's name or peer id. A name that ephemeral members get from a ticket can also be removed while
            none of them is running, provided that `revoke` is true.
        revoke
            Also revoke the ticket with which the member joined. With False, a reusable ticket stays valid.
        force
            Go on even if no other member has been reached since the start.

        Raises
        ------
        NotPermitted
            Only admins remove members, only the founder removes admins, and nobody removes the founder.
        UnknownPeer
            The mesh has no member of that name.
        ConnectionError
            No other member has been reached since the start, so the list may be out of date. Nothing was changed.
        OSError
            The removal is in force, but this member could not write it to its disk.
        """
        self.node._runtime.check_loop()
        self._check_running()
        check_text(name=name)
        revoke = read_flag("revoke", revoke)
        force = read_flag("force", force)
        roster = self._roster
        roster.check_admin(self._own_id, "remove a member")

        # Resolve the name before catching up. A conflict may move it, but the caller means the member that it saw.
        seen = [peer_id for peer_id, each in roster.names.items() if each == name]
        warning = await warning_about_mail_at(self.node, self.members.get(name))
        await self._catch_up()
        runs = self._peers_to_remove(name, seen)
        named = roster.tickets_of_runs(name) if revoke else []
        if not (runs or named):
            # Whoever repeats a removal that could not be saved would take `UnknownPeer` for its success.
            await self._save_roster(f"{name!r:.70} is no member")
            raise UnknownPeer(f"the mesh has no member {name!r:.70}")

        tickets = [each for peer_id in runs for each in roster.tickets_of(peer_id)] if revoke else []
        known = await self._collect_admissions(runs[-1] if runs else None, [*tickets, *named], force)
        runs = [each for each in runs if each in roster.members]  # another admin may have removed some meanwhile
        removals = [roster.sign_removal(self._folder.identity, each, known, revoke=revoke) for each in runs]
        if named:
            removals.append(roster.sign_end_of_runs(self._folder.identity, named, known, runs))
        if removals:
            await self._apply_removals(removals)
        if warning:
            logger.warning("%s", warning)

    def _peers_to_remove(self, name: str, seen: list[str]) -> list[str]:
        """Return the peer ids behind a name, which ephemeral members can share. Raises NotPermitted.

        `seen` has the peers that had the name when `remove` was called.
        """
        members = self._roster.members
        names = self._roster.names
        if holders := {members[each].holder for each in seen if each in members}:
            found = [peer_id for peer_id, each in members.items() if each.holder in holders]
        else:
            found = [peer_id for peer_id, each in names.items() if name in (peer_id, each)]
        for peer_id in found:
            self._roster.check_removal(self._own_id, peer_id)
        return found

    async def _collect_admissions(self, target: str | None, tickets: list[KnownTicket], force: bool) -> list[Admission]:
        """Return further admissions that a removal of `target` and `tickets` must keep. Raises ConnectionError."""
        survey = self._survey
        known = []
        redeemed_elsewhere = [await survey.may_be_redeemed_elsewhere(each) for each in tickets]
        if any(redeemed_elsewhere) or (target and survey.may_have_admitted(target)):
            known = await survey.run(target, force=force)
        elif any(map(survey.may_have_runs, tickets)):
            known = await survey.ask_hubs(target)
        self._check_running()
        return known + await survey.own_admissions()

    async def _catch_up(self) -> None:
        """Learn of the latest admissions, since a removal voids those that it does not list."""
        with suppress(OSError):
            await self._sync.load()
        await self._sync.compare_again()

    async def _save_roster(self, state: str) -> None:
        try:
            await self._sync.save()
        except OSError as error:
            raise OSError(f"{state} while this member runs, but the list is not yet saved: {error}") from error

    async def _apply_removals(self, removals: list[Removal]) -> None:
        """Put removals into effect, save them, and send them to the linked members even if saving fails."""
        self._roster.add(removals)
        try:
            await self._save_roster("the change is in force")
        finally:
            if not await self._sync.spread(_SPREAD_S) and len(self.members) > 1:
                logger.warning(
                    "No other member was reached. The others learn of the change when they next connect to this "
                    "one. Members that join through that ticket or member in the meantime will have to join again."
                )

    def _contacts_for_ticket(self, is_for_fleet: bool) -> Contacts:
        self._membership.announce()
        contacts = contacts_for(self._membership, self._own_id, self.members.values() if is_for_fleet else ())
        if not any(contacts.values()):
            raise ValueError(
                "nobody could use the ticket: this member has no address. "
                "It must be running (`mesh up`), and must either listen or have a hub"
            )
        return contacts


def _merged(first: Contacts, second: Contacts) -> Contacts:
    return {each: list(dict.fromkeys([*first.get(each, ()), *second.get(each, ())])) for each in first | second}
