"""`python -m benchmarks.webhooks`."""

import json

import pytest

from benchmarks.webhooks.__main__ import FLOORS, measure
from benchmarks.webhooks.workloads import PAYLOAD, WORKLOADS
from peercore.bench.scale import QUICK


@pytest.mark.slow
@pytest.mark.usefixtures("nginx_server")
def test_a_quick_run_measures_every_workload_and_every_floor():
    measured = {(row.name, row.opponent) for row in measure(QUICK) if row.ratio}
    assert measured >= FLOORS.keys()
    assert {name for name, _ in measured} >= WORKLOADS.keys()


def test_the_payload_has_200_bytes():
    assert len(json.dumps(PAYLOAD)) == 200
