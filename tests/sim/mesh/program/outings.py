"""The scripts of guests in a mesh of their own, where times are exact, and where they may fall silent or be hubs."""

from __future__ import annotations

import asyncio
import math
from pathlib import Path
from typing import Any

from tests.sim.mesh.judge.members import SCORE_HALF_LIFE_S
from tests.sim.mesh.judge.records import now
from tests.sim.mesh.program.guests import Guest, Visit

_COUPLING_STEP, _SCORE_AFTER_A_LOSS = 0.05, 0.7


async def _found(visit: Visit) -> tuple[Guest, str]:
    """Return the founder of a new mesh, and a ticket for it."""
    founder = await visit.start(None, visit.guest(has_folder=True), create=True)
    return founder, await visit.act("invite", by=founder, uses=5)


async def statuses(visit: Visit) -> None:
    """One guest pauses, freezes, is killed and stops, while the founder listens. Another keeps them company."""

    async def on_member(member: Any) -> None:
        heard.append((member.name, member.status))
        await asyncio.sleep(0.9)
        finished.append((member.name, member.status))

    async def expect(rule: str, guest: Guest, status: str, within: float) -> None:
        await visit.expect_soon(rule, lambda: heard[-1] == (guest.name, status), within)

    (founder, ticket), heard, finished = await _found(visit), [], []
    founder.mesh.on_member(on_member)
    company = await visit.start(ticket, visit.guest(has_folder=False))
    guest = await visit.start(ticket, visit.guest(has_folder=True))
    for seconds, is_deadly in ((2.9, False), (9, True)):
        await asyncio.sleep(5)
        guest.loop.freeze()
        await asyncio.sleep(seconds)
        guest.loop.thaw()
        await asyncio.sleep(0.5)
        visit.insist("status-dead", ((guest.name, "dead") in heard) == is_deadly, heard)
        await visit.expect_soon("status-living", lambda: founder.mesh.members[guest.name].status == "alive", 20)
    visit.insist("status-dead", (guest.name, "suspect") in heard, heard)
    await asyncio.sleep(5)
    await guest.kill()
    await expect("status-dead", guest, "dead", 0.5)
    await company.stop()
    await expect("status-left", company, "left", 0.1)
    left_at = now()
    await visit.expect_soon("member-forgotten", lambda: company.name not in founder.mesh.members, 36)
    visit.insist("member-stays-listed", now() > left_at + 29 and founder.mesh.members[guest.name].status == "dead")
    await visit.start(None, guest)
    await expect("status-living", guest, "alive", 0.1)
    await founder.stop()
    visit.insist("on-member-at-stop", heard == finished, heard, finished)


async def moves(visit: Visit) -> None:
    """Guests find each other after an absence, and through a ticket when all have moved. That does not use it up."""

    async def expect_to_meet(one: Guest, other: Guest, within: float) -> None:
        await visit.expect_soon(
            "members-meet", lambda: getattr(one.mesh.members.get(other.name), "is_living", 0), within
        )

    (founder, ticket), addresses = await _found(visit), visit.program.network.addresses
    await (away := await visit.start(ticket, visit.guest(has_folder=True))).stop()
    newcomer = await visit.start(ticket, listen=None)
    await founder.stop()
    await visit.start(None, away)
    await expect_to_meet(away, newcomer, 20)
    for guest in (newcomer, away, founder):
        await guest.stop()
        addresses[guest.name] = f"new-{guest.name}"
    await visit.start(None, founder)
    await visit.start(single := await visit.act("invite", by=founder), away)
    await expect_to_meet(away, founder, 0.1)
    await visit.start(single)


async def stale_inviter(visit: Visit) -> None:
    """A revocation spares the workers that a hub has admitted unseen, and the mail of one that is long forgotten."""
    (founder, ticket), mail = await _found(visit), []
    hub, receiver = [await visit.start(ticket, visit.guest(has_folder=True), hub=each) for each in (True, False)]
    fleet = await visit.act("invite", by=founder, uses=None)
    for guest in (founder, receiver):
        await guest.stop()
    worker, sender = await visit.start(fleet), await visit.start(fleet, visit.guest(has_folder=False))
    error = await sender.do(sender.mesh.send(receiver.name, "note"))
    await sender.stop()
    await visit.start(None, hub, hub=True)
    await asyncio.sleep(12)
    with visit.apart(founder):
        await visit.start(None, founder)
        revocation = asyncio.ensure_future(visit.act("revoke", fleet, by=founder))
        await asyncio.sleep(5)
    await revocation
    await asyncio.sleep(1)
    await founder.stop()
    await visit.refuse(fleet, "revoked")
    await visit.start(None, receiver)
    with receiver.loop.entered():
        receiver.mesh.on("note", mail.append)
    await visit.expect_soon("removal-hits-no-other", lambda: mail and not (error or worker.mesh.is_removed), 10)


async def restored_inviter(visit: Visit) -> None:
    """A ticket stays used up when its inviter loses power, and when it is restored while another member runs."""
    founder, ticket = await _found(visit)
    await visit.start(ticket, visit.guest(has_folder=True))
    single = await visit.act("invite", by=founder)
    await asyncio.sleep(1)
    founder.disk.copy(Path(founder.folder), backup := Path(f"{founder.folder}.backup"))
    await (await visit.start(single)).stop()
    await founder.kill(loses_power=True)
    with visit.apart(founder, late := visit.guest(has_folder=False)):
        await visit.start(None, founder)
        await visit.refuse(single, "used up", late)
    await visit.start(None, founder)
    await founder.stop()
    founder.disk.restore(Path(founder.folder), backup)
    await visit.start(None, founder)
    await visit.refuse(single, "used up")


async def hearsay(visit: Visit) -> None:
    """A guest that the remover cannot reach hears of a removal at once, and keeps it through a loss of power."""
    founder, ticket = await _found(visit)
    _, far, removed = [await visit.start(ticket, visit.guest(has_folder=True)) for _ in range(3)]
    await asyncio.sleep(3 + visit.dice.random())
    with visit.program.network.dropping([founder.name], [far.name]):
        await visit.act("remove", removed.name, by=founder)
        await visit.expect_soon("removal-spreads", lambda: removed.name not in far.mesh.members, 0.1)
    await asyncio.sleep(0.1)
    await far.kill(loses_power=True)
    with visit.apart(far, removed):
        await visit.start(None, far)
        visit.insist("removal-lasts", removed.name not in far.mesh.members)


async def partners(visit: Visit) -> None:
    """Two guests work only with each other, so their coupling and their scores can be worked out."""

    async def wait(method: str, params: Any) -> None:
        await asyncio.sleep(params[0])

    def check_coupling(guest: Guest, other: Guest) -> None:
        full = 1 - (1 - _COUPLING_STEP) ** (calls + 1)
        least, most = (full * 0.5 ** ((now() - at) / half_life) for at in (begun, ended))
        with guest.loop.entered():
            found = guest.mesh.coupling(other.name)
        visit.insist("coupling", least * 0.99 < found < most * 1.01, guest.name, least, found, most)

    (_, ticket), half_life, calls = await _found(visit), visit.dice.choice((20, 60)), visit.dice.randint(1, 4)
    one, other = [await visit.start(ticket, visit.guest(has_folder=True), coupling_half_life=half_life) for _ in "ab"]
    with other.loop.entered():
        other.mesh.register_agent("wait", wait)
        other.mesh.on("note", lambda message: None)
    await other.do(other.mesh.set_presence(is_ready=True))
    await visit.expect_soon("presence-arrives", lambda: getattr(one.mesh.members.get(other.name), "presence", None))
    begun, target = now(), f"{other.name}:wait"
    errors = [await one.do(one.mesh.call(target, "work", [0])) for _ in range(calls)]
    errors.append(await one.do(one.mesh.send(other.name, "note")))
    visit.expect("call-succeeds", not any(errors), errors)
    ended = now()
    await asyncio.sleep(3)
    check_coupling(one, other)
    check_coupling(other, one)
    lost = asyncio.ensure_future(one.do(one.mesh.call(target, "work", [10])))
    await asyncio.sleep(1)
    await other.kill()
    error = await lost
    score = one.mesh.members[other.name].score
    visit.insist("score", math.isclose(score, _SCORE_AFTER_A_LOSS, abs_tol=0.02), score, error)
    lost_at = now()
    await visit.start(None, other, coupling_half_life=half_life)
    check_coupling(other, one)
    await asyncio.sleep(3)
    left = (1 - score) * 0.5 ** ((now() - lost_at) / SCORE_HALF_LIFE_S)
    visit.insist("score", math.isclose(1 - one.mesh.members[other.name].score, left, abs_tol=1e-4), left)


OUTINGS = hearsay, partners, statuses, moves, stale_inviter, restored_inviter
