"""The scripts of guests: the tickets, names and removals that a team which has to go on working would not try."""

from __future__ import annotations

import asyncio
import math

from peercore.errors import InvalidTicket, NotPermitted, RpcError
from tests.sim.mesh.program.guests import Visit

_REUNION_S, _TOLD_S = 40.0, 5.0


async def counted_ticket(visit: Visit) -> None:
    """More guests than a ticket has uses come at once, and all wish for one name."""
    uses = visit.dice.choice((1, 2, 2))
    ticket = await visit.act("invite", **({"uses": uses} if uses > 1 else {}))
    guests = [visit.guest() for _ in range(uses + 1)]
    errors = await asyncio.gather(*(each.start(f'Use "{ticket.upper()}".', name=visit.name) for each in guests))
    names = sorted(guest.mesh.name for guest, error in zip(guests, errors, strict=True) if not error)
    visit.insist("ticket-refused", len(names) <= uses, names)
    visit.expect("ticket-refused", [type(each) for each in errors if each] == [InvalidTicket], errors)
    visit.expect("joiner-name", names == [visit.name, f"{visit.name}-2"][:uses], names)
    for guest in guests:
        await guest.stop()
    await asyncio.sleep(5 * visit.dice.random())
    await visit.refuse(ticket, "used up")


async def dead_tickets(visit: Visit) -> None:
    """One folder tries tickets that no longer work, and then wishes for a name that has stood on one of them."""
    guest, early = visit.guest(has_folder=True), visit.guest(has_folder=False)
    brief, revoked = await visit.act("invite", uses=5, ttl=8), await visit.act("invite", visit.name)
    await visit.start(brief, early)
    await visit.act("revoke", revoked)
    await visit.refuse(revoked, "revoked", guest)
    await visit.refuse(brief[: visit.dice.randrange(20, len(brief))], "damaged", guest)
    await asyncio.sleep(8)
    await visit.refuse(brief, "expired", guest, is_certain=False)
    await visit.start(await visit.act("invite"), guest, name=visit.name.upper())
    visit.insist("joiner-name", guest.mesh.name == f"{visit.name.upper()}-2")
    visit.insist("removal-hits-no-other", not early.mesh.is_removed)
    await visit.start(None, stranger := visit.guest(has_folder=False), create=True)
    await visit.refuse(await visit.act("invite", by=stranger), "another mesh", guest)


async def removed_member(visit: Visit) -> None:
    """A removal ends its member's ticket, spares the ticket's other users, and lets only an admin hand the name on."""
    ticket = await visit.act("invite", uses=5)
    removed, other = await visit.start(ticket, visit.guest(has_folder=True)), await visit.start(ticket)
    await visit.act("remove", removed.name)
    await visit.expect_soon("removal-spreads", lambda: removed.name not in other.mesh.members, 0.5)
    await visit.expect_soon("removal-spreads", lambda: removed.mesh.is_removed, _TOLD_S)
    error = await removed.do(removed.mesh.call(f"{other.name}:any", "work"))
    visit.insist("removal-parts", isinstance(error, RpcError) and "removed" in str(error), error)
    await visit.refuse(ticket, "revoked")
    wisher = await visit.start(await visit.act("invite"), name=removed.name)
    await visit.refuse(named := await visit.act("invite", removed.name), "new state directory", removed)
    heir = await visit.start(named)
    visit.insist("joiner-name", (wisher.mesh.name, heir.mesh.name) == (f"{removed.name}-2", removed.name))
    visit.insist("removal-hits-no-other", not other.mesh.is_removed)


async def runs_of_a_name(visit: Visit) -> None:
    """A program without a folder runs now and then, and is removed when its last run has been forgotten."""
    ticket, guest = await visit.act("invite", visit.name, uses=10_000, ttl=math.inf), visit.guest(has_folder=False)
    for end in (guest.kill, guest.stop):
        await visit.start(ticket, guest)
        visit.expect("joiner-name", guest.mesh.name == visit.name)
        await visit.expect_soon(
            "member-facts", lambda: visit.listed(visit.name) is visit.listed(guest.peer_id) is not None
        )
        await end()
        await visit.expect_soon("status-dead", lambda: not getattr(visit.listed(visit.name), "is_living", False))
    await visit.expect_soon("member-forgotten", lambda: not visit.admin.app.mesh.members.admitted_as(visit.name), 60)
    await visit.act("remove", visit.name)
    await visit.refuse(ticket, "revoked")


async def fleet(visit: Visit) -> None:
    """Hubs admit a fleet while its inviter is down. The ticket outlasts a worker's removal, but not its inviter's."""
    deputy = await visit.start_deputy()
    visit.needed += (hubs := [host for host in visit.program.team() if host.seat.is_hub])
    ticket, counted = await visit.act("invite", by=deputy, uses=None, work=6), await visit.act("invite", by=deputy)
    first = await visit.start(ticket)
    visit.insist("joiner-name", first.mesh.name == f"{first.name}-{first.peer_id[:12]}")
    await visit.expect_soon("status-living", lambda: first.mesh.name in deputy.mesh.members)
    await visit.act("remove", first.mesh.name, by=deputy, revoke=False)
    if hubs:
        await deputy.stop()
        error = await visit.guest(has_folder=False).start(counted)
        visit.insist("ticket-refused", type(error) is ConnectionError, error)
    second = await visit.start(ticket)
    await visit.expect_soon("status-living", lambda: visit.listed(second.peer_id))
    await visit.act("remove", deputy.name)
    informed = [each.app for each in hubs] or [deputy]
    await visit.expect_soon(
        "removal-spreads", lambda: all(deputy.name not in each.mesh.members for each in informed), _TOLD_S
    )
    await visit.refuse(ticket, "removed", is_certain=False)
    visit.expect("removal-hits-no-other", visit.listed(second.peer_id) and not second.mesh.is_removed)


async def admins_apart(visit: Visit) -> None:
    """Two admins give out one name while they are apart. The one that is alone revokes a ticket only by force."""
    deputy, open_ticket = await visit.start_deputy(), await visit.act("invite")
    error = await deputy.do(deputy.mesh.invite(admin=True))
    visit.insist("admin-rights", isinstance(error, NotPermitted), error)
    near, far, is_near_an_admin = visit.guest(has_folder=True), visit.guest(), visit.dice.random() < 0.5
    await deputy.stop()
    with visit.apart(deputy, far):
        await visit.start(None, deputy)
        error = await deputy.do(deputy.mesh.revoke(open_ticket))
        visit.insist("admin-acts", type(error) is ConnectionError, error)
        await visit.act("revoke", open_ticket, by=deputy, force=True)
        await deputy.kill(loses_power=True)
        await visit.start(None, deputy)
        await visit.start(await visit.act("invite", visit.name, by=deputy), far)
        await visit.start(await visit.act("invite", admin=is_near_an_admin), near, name=visit.name)
    winner, loser = (near, far) if is_near_an_admin else (far, near)
    names = {winner.peer_id: visit.name, loser.peer_id: f"{visit.name}-{loser.peer_id[:12]}"}

    def all_agree() -> bool:
        lists = (each.mesh.members for each in (visit.admin.app, deputy, near, far))
        return all(key in members and members[key].name == name for members in lists for key, name in names.items())

    await visit.expect_soon("name-clash", all_agree, _REUNION_S)
    await asyncio.sleep(_TOLD_S)
    await visit.refuse(open_ticket, "revoked", is_certain=False)


async def void_admission(visit: Visit) -> None:
    """An admin that has not heard of its removal admits a guest, which comes back later with its folder."""
    deputy, guest = await visit.start_deputy(), visit.guest(has_folder=True)
    await deputy.stop()
    with visit.apart(deputy, guest):
        await visit.act("remove", deputy.name)
        await visit.start(None, deputy)
        await visit.start(await visit.act("invite", by=deputy), guest)
    await visit.expect_soon("admission-void", lambda: deputy.mesh.is_removed, _REUNION_S)
    await visit.expect_soon("admission-void", lambda: guest.mesh.is_removed, _REUNION_S)
    visit.insist("admission-void", not visit.listed(peer_id := guest.peer_id))
    await visit.start(await visit.act("invite", guest.name), guest)
    visit.expect(
        "admission-void", (guest.mesh.name, guest.peer_id, guest.mesh.is_removed) == (guest.name, peer_id, False)
    )
    await visit.expect_soon("admission-void", lambda: visit.listed(guest.name))


VISITS = counted_ticket, dead_tickets, removed_member, runs_of_a_name, fleet, admins_apart, void_admission
