"""docs/examples/fastapi_trips under uvicorn. Its database is the rate limiter's Redis."""

import json
import os
import signal
from contextlib import contextmanager
from http.client import IncompleteRead
from ipaddress import ip_address
from pathlib import Path

import pytest
from deployments import LOOPBACK, Deployment
from waiting import SAFETY_S

from benchmarks import servers

pytestmark = pytest.mark.slow

PLANNER = Path(__file__).with_name("slow_planner.py")
READY = "Application startup complete"
# If uvicorn pings a worker that is exiting, it waits this long before it replaces it. The test must wait longer.
HEALTH_CHECK_S = SAFETY_S // 2


class Trips(Deployment):
    def __init__(self, redis, folder):
        environment = {"PEERCORE_LIMITER_STORE": redis.url, "MESH_LISTEN": LOOPBACK, "MODEL": "test", "PYTHONPATH": "."}
        super().__init__("fastapi_trips", folder, **environment)
        self.done = []

    def post(self, client, city, days, start="2030-01-01"):
        headers = {"Content-Type": "application/json", "X-Forwarded-For": str(ip_address("127.1.0.0") + client)}
        return self.request("/trips", json.dumps({"city": city, "start": start, "days": days}), headers)

    def status_of(self, *arguments):
        with self.post(*arguments) as response:
            return response.status

    def plan(self, number):
        with self.post(number, "Lisbon", 2) as response:
            check_plan(response, 2)
        self.done.append(number)

    def leave_early(self, number):
        with self.post(number, "Lisbon", 30) as response:
            assert response.status == 200

    @contextmanager
    def during_a_long_stream(self):
        with self.post(0, "Lisbon", 10) as response:
            yield
            check_plan(response, 10)


def check_plan(response, count):
    assert response.status == 200
    days = {day["date"]: day["visits"] for day in map(json.loads, response.read().splitlines())}
    assert list(days) == [f"2030-01-{number + 1:02}" for number in range(count)]
    assert all(visits and visits[0].keys() == {"place", "minutes"} for visits in days.values())


def test_no_accepted_stream_is_cut_short_while_everything_restarts(tmp_path):
    with servers.redis() as redis, Trips(redis, tmp_path) as trips:
        hub, old_planner = trips.start_hub(), trips.start("old planner", PLANNER)
        uvicorn = f"-m uvicorn web:app --workers 2 --port {trips.port} --timeout-worker-healthcheck {HEALTH_CHECK_S}"
        web = trips.start("web", *uvicorn.split(), "--no-access-log", ready=READY, count=2)

        with trips.repeating(*[trips.plan] * 4, trips.leave_early, trips.measure):
            trips.until_grown(trips.done)
            trips.reload(web)
            planner = trips.start("planner", PLANNER)
            trips.stop(old_planner)
            with trips.during_a_long_stream(), trips.without(hub):
                os.kill(min(web.workers()), signal.SIGTERM)
                trips.until(lambda: "Waiting for the hub" in web.log)
                trips.until_grown(trips.done)
            trips.until(lambda: web.log.count(READY) == 5)
            with trips.without(redis):
                trips.until(lambda: f"{redis.url} is unavailable" in web.log)
                trips.until_grown(trips.done)
            trips.until_grown(trips.done)

        assert "Traceback" not in trips.logs
        assert 1 < trips.max_threads <= 20
        assert trips.max_files <= 60
        check_failures(trips, web, planner)
        trips.stop(web)


def check_failures(trips, web, planner):
    """Each failure reaches its client, and a log names its cause."""
    assert trips.status_of(0, "Atlantis", 1, "2030-01-02") == 503
    assert "no forecast under water" in planner.log
    with trips.post(0, "Atlantis", 2) as response, pytest.raises(IncompleteRead):
        response.read()
    assert "no forecast under water" in web.log.partition("Traceback")[2]

    with trips.during_a_long_stream():
        trips.stop(planner)
    assert trips.status_of(0, "Porto", 1) == 503
    assert "Cannot plan a trip to 'Porto': no live member" in web.log

    trips.until(lambda: trips.status_of(0, "Porto", 0) == 429)
    assert "Rate limit exceeded for 127.1.0.0" in web.log
