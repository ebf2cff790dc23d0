"""Metrics and health of a Mesh."""

import asyncio
from collections import Counter

import pytest
from prometheus_client import CollectorRegistry
from waiting import until

from peercore import metrics
from peercore.metrics.health import Growth, reasons
from peercore.tasks import Task


class Doze(Task):
    async def process(self):
        await asyncio.sleep(0.02)


async def test_one_name_covers_members_calls_and_every_protocol(meshes):
    server, registry = await meshes.found(), CollectorRegistry()
    metrics.register(registry, x=server)
    server.register_agent("echo", lambda _, params: params)
    server.on("note", lambda _: None)
    laptop = await meshes.join(server, "laptop")
    await laptop.call("server:echo", "run")
    await laptop.send("server", "note", 1)
    await server.topics.publish("news", 1)
    await until(lambda: server.get_stats()["mail_received"])
    for name, labels, value in [
        ("mesh_members", {"mesh": "x", "status": "alive"}, 2),
        ("mesh_admitted_total", {"mesh": "x"}, 1),
        ("mesh_mail_total", {"mesh": "x", "direction": "received"}, 1),
        ("agents_calls_total", {"node": "x", "outcome": "succeeded"}, 1),
        ("node_linked_peers", {"node": "x"}, 1),
        ("topics_published_total", {"topics": "x"}, 1),
        ("groups_joined", {"groups": "x"}, 0),
    ]:
        assert await asyncio.to_thread(registry.get_sample_value, f"peercore_{name}", labels) == value, name
    await server.stop()
    assert registry.get_sample_value("peercore_up", {"component": "mesh", "name": "x"}) == 0


async def test_jobs_are_counted_and_timed(meshes):
    server, registry = await meshes.found(), CollectorRegistry()
    metrics.register(registry, x=server)
    server.tasks.serve(Doze)
    await server.tasks.submit(Doze(), needs={"gpu": 1})
    await (await server.tasks.submit(Doze())).result()

    def value(name, **labels):
        return registry.get_sample_value(f"peercore_mesh_{name}", {"mesh": "x", **labels})

    assert (value("jobs", status="waiting"), value("jobs_ended_total", outcome="done")) == (1, 1)
    assert 0.015 < value("task_seconds_total", phase="running") < 15


@pytest.mark.parametrize(
    ("statistic", "metric", "labels"),
    [
        ("mail_stuck", "mail_stuck_messages", {}),
        ("mail_dead_letters_full", "mail_dead_letters_unavailable", {"reason": "full"}),
        ("mail_dead_letters_damaged", "mail_dead_letters_unavailable", {"reason": "damaged"}),
        ("tasks_schedules_failing", "stuck_schedules", {"reason": "failing"}),
        ("tasks_schedules_skipping", "stuck_schedules", {"reason": "skipping"}),
        ("tasks_hung", "hung_tasks", {}),
    ],
)
async def test_stuck_work_has_a_gauge_and_degrades_the_member_while_it_lasts(meshes, statistic, metric, labels):
    server, registry = await meshes.found(), CollectorRegistry()
    monitor = metrics.register(registry, x=server)
    stats = server.get_stats()
    assert stats[statistic] == 0
    server.get_stats = stats.copy
    for count, status in [(1, "degraded"), (0, "healthy")]:
        stats[statistic] = count
        assert registry.get_sample_value(f"peercore_mesh_{metric}", {"mesh": "x", **labels}) == count
        assert monitor.health()["status"] == status


async def test_a_removed_member_is_unhealthy(meshes):
    server = await meshes.found()
    laptop = await meshes.join(server, "laptop")
    monitor = metrics.Monitor(x=laptop)
    assert monitor.health()["reasons"] == []
    await server.remove("laptop")
    await until(lambda: laptop.is_removed)
    health = monitor.health()
    assert (health["status"], health["reasons"][0]) == ("unhealthy", "x: this member was removed from the mesh")


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"members_left": 7}, []),
        ({"members_dead": 7, "members_suspect": 1}, []),
        ({"hubs_known": 7, "hubs_living": 1}, []),
        *(({f"spaces_{name}": 7}, ["degraded"]) for name in ("bytes", "saves_failed", "invalid")),
        *(
            ({name: 7}, ["degraded"])
            for name in ("members_dead", "hubs_known", "members_invalid", "mail_dropped", "mail_handlers_failed")
        ),
    ],
)
def test_what_degrades_a_member(changes, expected):
    alone, growth = Counter(members_alive=1), Growth()
    assert list(reasons("mesh", alone, growth)) == []
    assert [status for status, _ in reasons("mesh", alone + Counter(changes), growth)] == expected
