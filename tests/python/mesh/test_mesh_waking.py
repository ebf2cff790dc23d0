"""`wake=`, `push_origins=` and `catch_up`, between members in this process and a push service on loopback."""

import asyncio
import logging
import math
import os
import ssl

import pytest
from push_service import CONTENT, Browser, PushService, decode
from waiting import until

from benchmarks.servers import reusable_address
from peercore import Mesh
from peercore.errors import NotAllowed
from peercore.mesh.mail import mail, route
from peercore.mesh.wake import pace, push
from peercore.mesh.wake.subscription import REQUEST_TYPE, Subscription

pytestmark = pytest.mark.integration

PAUSE_S = 0.3


def count(mesh, name):
    return mesh.get_stats()[f"wake_{name}"]


def is_quiet(hub):
    """Whether no push is under way or planned."""
    return all(each.task is None or each.task.done() for each in hub._waker._subscribers.values())


async def sees(mesh, name, living=True):
    await until(lambda: name in mesh.members and mesh.members[name].is_living == living)


class Team:
    """A hub, ann, and a phone that has subscribed and sleeps."""

    def __init__(self, meshes, push_service):
        self.meshes, self.service, self.got = meshes, push_service, []

    async def start(self):
        self.hub = await self.meshes.found(
            "hub", hub=True, listen=reusable_address(), push_origins=[self.service.origin]
        )
        self.ann, phone = await self.meshes.join(self.hub, "ann"), await self.meshes.join(self.hub, "phone")
        self.subscription = self.service.subscribe(phone.push_key)
        await phone.stop()
        await self.sleep(await self.wake())
        return self

    async def wake(self, **options):
        phone = Mesh(self.meshes.root / "phone", listen=None, **{"wake": self.subscription, **options})
        self.meshes.started.append(phone)
        phone.on("note", lambda message: self.got.append(message.payload))
        await phone.start()
        return phone

    async def sleep(self, phone):
        await phone.catch_up()
        await sees(self.ann, "phone")
        await phone.stop()
        await asyncio.gather(sees(self.hub, "phone", False), sees(self.ann, "phone", False))

    async def restart_hub(self, **options):
        await self.hub.stop()
        self.hub = await self.meshes.start("hub", **{"hub": True, "push_origins": self.service.origin, **options})

    async def pushed(self, number):
        await until(lambda: len(self.service.pushes) >= number and is_quiet(self.hub))
        assert self.service.requests == len(self.service.pushes) == number


@pytest.fixture
async def team(meshes, monkeypatch):
    monkeypatch.setattr(pace, "INTERVAL_S", PAUSE_S)
    async with PushService() as service:
        yield await Team(meshes, service).start()


async def test_mail_wakes_a_member_which_catches_up_and_sleeps_again(team, tmp_path):
    (await team.ann.space("plans")).map("days")["monday"] = "rest"
    await team.ann.send("phone", "note", "secret")
    await team.pushed(1)
    (pushed,) = team.service.pushes
    assert pushed.content == CONTENT
    assert int(pushed.headers["TTL"]) > 0
    assert team.ann.node.peer_id not in str(pushed.headers)

    phone = await team.wake()
    days = (await phone.space("plans")).map("days")
    days["friday"] = "work"
    await phone.catch_up()
    assert (team.got, days["monday"]) == (["secret"], "rest")
    assert (await team.hub.space("plans")).map("days")["friday"] == "work"
    await until(lambda: not team.ann.mail.get_stats()["waiting"] and team.ann.members["phone"].is_living)
    await team.ann.send("phone", "note", "while it is up")
    await team.sleep(phone)
    await team.pushed(1)
    assert (count(team.hub, "pushes"), count(team.hub, "subscriptions")) == (1, 1)
    assert (tmp_path / "hub/wake.db").stat().st_mode & 0o777 == 0o600
    assert not (tmp_path / "ann/wake.db").exists()


async def test_mail_within_the_interval_is_pushed_once_at_its_end(team):
    team.service.is_responding.clear()
    await team.ann.send("phone", "note", 0)
    await until(lambda: team.service.pushes)
    for number in (1, 2):  # a slow service holds up no mail
        await team.ann.send("phone", "note", number)
    await team.hub.send("phone", "note", 3)
    team.service.is_responding.set()
    await team.pushed(2)
    first, second = team.service.pushes
    assert second.at - first.at >= PAUSE_S


async def test_a_restart_keeps_the_subscription_the_pause_and_a_push_that_is_owed(team):
    await team.restart_hub()
    await team.hub.send("phone", "note", 1)
    await team.pushed(1)
    await team.restart_hub()
    await team.pushed(1)

    team.service.responses = [(429, {"Retry-After": "1"})]
    await team.hub.send("phone", "note", 2)
    await until(lambda: count(team.hub, "failed"))
    await team.restart_hub()
    await team.pushed(3)
    assert team.service.pushes[2].at - team.service.pushes[1].at >= 0.99


async def test_a_hub_that_starts_without_the_origin_does_not_post_there_and_loses_nothing(team):
    await team.restart_hub(push_origins=None)
    await team.hub.send("phone", "note")
    await team.pushed(0)
    await team.restart_hub()
    await team.pushed(1)


@pytest.mark.parametrize("status", [404, 410])
async def test_a_subscription_that_is_gone_is_forgotten(team, status):
    team.service.responses = [(status, {})]
    await team.ann.send("phone", "note")
    await until(lambda: count(team.hub, "gone"))
    await team.restart_hub()
    assert count(team.hub, "subscriptions") == 0


async def test_failures_are_tried_again_no_redirect_is_followed_and_no_secret_is_logged(team, caplog, monkeypatch):
    caplog.set_level(logging.DEBUG)
    monkeypatch.setattr(pace, "INTERVAL_S", 0.01)
    async with PushService() as elsewhere:
        team.service.responses = [(307, {"Location": elsewhere.origin}), (500, {}), (429, {})]
        await team.ann.send("phone", "note")
        await team.pushed(4)
        assert elsewhere.requests == 0
    monkeypatch.setattr(push, "_TIMEOUT_S", 0.05)
    team.service.is_responding.clear()
    await team.ann.send("phone", "note")
    await until(lambda: "no response within" in caplog.text)
    assert f"A push for phone at {team.service.origin} failed; retrying in 0 s: status 307" in caplog.text
    shown = caplog.text + repr(team.hub._waker._subscribers)
    for secret in (team.subscription["endpoint"].split("/")[-1][:20], *team.subscription["keys"].values()):
        assert secret not in shown


async def test_a_refused_token_is_logged_with_its_likely_cause(team, caplog):
    team.service.responses = [(403, {})]
    await team.ann.send("phone", "note")
    await until(lambda: "status 403; probably the subscription was not made with that member's push_key" in caplog.text)


async def test_a_hub_trusts_the_authorities_that_ssl_cert_file_names_at_its_start(
    meshes, authority, caplog, monkeypatch
):
    monkeypatch.setattr(pace, "INTERVAL_S", 0.01)
    issued, tls = authority.issue("push"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(issued.certificate_file, issued.key_file)
    async with PushService(tls) as service:
        team = await Team(meshes, service).start()
        await team.hub.send("phone", "note")
        await until(lambda: "certificate verify failed" in caplog.text)
        assert (service.requests, "/push/" in caplog.text) == (0, False)
        monkeypatch.setenv("SSL_CERT_FILE", str(authority.ca_file))
        await team.restart_hub()
        await team.pushed(1)


async def test_a_member_that_goes_before_it_has_handled_its_mail_is_woken(team, monkeypatch):
    monkeypatch.setattr(route, "_RECEIVER_TIMEOUT_S", 0.05)
    monkeypatch.setattr(mail, "_STOP_TIMEOUT_S", 0.01)
    phone = await team.wake()
    phone.on("slow", lambda _: asyncio.Event().wait())
    await sees(team.hub, "phone")
    await team.hub.send("phone", "slow")
    waiting = asyncio.create_task(phone.catch_up(60))
    await asyncio.wait([waiting], timeout=0.2)
    assert waiting.cancel()
    await team.pushed(0)
    await phone.stop()
    await team.pushed(1)


async def test_mail_without_a_handler_is_not_waited_for_and_wakes_only_once(team):
    await team.ann.send("phone", "unknown", 1)
    await team.pushed(1)
    await team.sleep(await team.wake())
    await team.pushed(1)

    phone = await team.wake()
    phone.on("unknown", lambda message: team.got.append(message.payload))
    await phone.catch_up()
    assert team.got == [1]


async def test_a_removal_erases_the_subscription(team, tmp_path):
    auth = decode(team.subscription["keys"]["auth"])
    assert auth in (tmp_path / "hub/wake.db").read_bytes()
    await team.hub.remove("phone")
    assert count(team.hub, "subscriptions") == 0
    await team.hub.stop()
    assert auth not in (tmp_path / "hub/wake.db").read_bytes()


async def test_a_new_subscription_replaces_the_old_and_a_start_without_one_withdraws_it(team):
    team.subscription = team.service.subscribe(Mesh(team.meshes.root / "phone").push_key)
    await team.sleep(await team.wake())
    await team.ann.send("phone", "note")
    await team.pushed(1)
    assert team.subscription["endpoint"].endswith(team.service.pushes[0].path)
    await team.wake(wake=None)
    await until(lambda: not count(team.hub, "subscriptions"))


async def test_a_hub_that_comes_later_gets_the_subscription_unless_it_cannot_use_it(team, caplog):
    phone = await team.wake()
    later = await team.meshes.join(team.hub, "later", hub=True, push_origins=[team.service.origin])
    other = await team.meshes.join(team.hub, "other", hub=True, push_origins=["https://push.invalid"])
    await until(lambda: count(later, "subscriptions") and "push_origins of other do not include" in caplog.text)
    await phone.catch_up()
    assert (count(other, "subscriptions"), count(other, "refused")) == (0, 0)


async def test_an_endpoint_outside_the_origins_is_refused_by_member_and_hub(team):
    async with PushService() as elsewhere:
        await team.ann.send("phone", "note", 1)
        outside = Browser(f"{elsewhere.origin}/push").subscription
        phone = await team.wake(wake=outside)
        with pytest.raises(NotAllowed, match=f"the push_origins of hub do not include {elsewhere.origin}$"):
            await phone.catch_up()
        assert team.got == [1]

        good = Subscription.from_browser(team.subscription, phone.node.identity).fields()
        bad = [[outside["endpoint"], *good[1:]], [f"{team.service.origin}@{elsewhere.origin[7:]}/", *good[1:]]]
        bad += [[good[0], bytes(65), *good[2:]], [*good[:3], os.urandom(31)], [*good[:3], bytes(32)], 7]
        for fields in bad:
            assert (await phone.node.request(team.hub.node.peer_id, REQUEST_TYPE, ["subscribe", fields]))[
                0
            ] == "refused"
        assert (count(team.hub, "subscriptions"), count(team.hub, "refused")) == (0, len(bad))


async def test_a_disk_that_fails_refuses_new_subscriptions_and_stops_no_push(team):
    team.hub._waker._database.close()
    await team.ann.send("phone", "note")
    await team.pushed(1)
    with pytest.raises(NotAllowed, match="cannot store the subscription"):
        await (await team.wake()).catch_up()


async def test_a_handler_cannot_wait_for_itself(team, caplog):
    team.ann.on("note", lambda _: team.ann.catch_up())
    await team.hub.send("ann", "note")
    await until(lambda: "catch_up cannot be called from a mail handler" in caplog.text)


async def test_a_removal_ends_a_catch_up_that_waits_for_the_spaces(team):
    phone, has_begun = await team.wake(), asyncio.Event()
    phone._spaces.sync = lambda: has_begun.set() or asyncio.Event().wait()
    waiting = asyncio.create_task(phone.catch_up(math.inf))
    await has_begun.wait()
    await team.hub.remove("phone")
    for call in (waiting, phone.catch_up()):
        with pytest.raises(NotAllowed, match="removed"):
            await call


async def test_a_removed_hub_pushes_no_more(team):
    other = await team.meshes.join(team.hub, "other", hub=True, push_origins=[team.service.origin])
    await team.sleep(await team.wake())
    other.mail.newest_due = lambda peer_id: "a letter"
    await team.hub.remove("other")
    await until(lambda: other.is_removed and is_quiet(other))
    before = team.service.requests
    other.mail.newest_due = lambda peer_id: "another letter"
    other._waker._review(other.members["phone"].peer_id)
    assert is_quiet(other)
    assert team.service.requests == before


async def test_a_later_releases_requests_and_fields_are_no_fault(team):
    async def longer(hub, kind, *fields):
        return [*await request(hub, kind, *([*each, 0] if type(each) is list else each for each in fields), 0), 0]

    phone, hub = await team.wake(), team.hub.node.peer_id
    request, phone._sleeper._request = phone._sleeper._request, longer
    await phone.catch_up()
    assert (await request(hub, "later"))[0] == "refused"
    assert (count(team.hub, "subscriptions"), count(team.hub, "refused")) == (1, 0)
    assert ((await request(hub, "due"))[0], count(team.hub, "refused")) == ("refused", 1)
