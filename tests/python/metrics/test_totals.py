"""The sums of several workers' pools do not fall when one worker unregisters a peer."""

import pytest

from peercore.metrics.totals import Totals


def pool(inherited=None, **requests):
    """Return a worker's reports, for a pool that has made the given number of requests to each peer."""

    def figures(counts):
        return {
            peer: {"successful_requests": count, "events": {"redirect": count}, "idle": 1}
            for peer, count in counts.items()
        }

    report = {"component": "pool", "name": "pool", "title": "pool", "up": True, "status": "healthy", "reasons": []}
    return {0: report | {"figures": figures({"eve": 0} | requests), "inherited": figures(inherited or {})}}


def figures_of_bob(totals):
    (report,) = totals.components()
    return report["figures"].get("bob")


def counted(requests, idle):
    return {"successful_requests": requests, "events": {"redirect": requests}, "idle": idle}


@pytest.fixture
def totals():
    totals = Totals()
    totals.update(1, pool(bob=20))
    totals.update(2, pool(bob=5))
    return totals


def test_the_counters_stay_and_the_gauges_go(totals):
    for _ in range(2):
        totals.update(2, pool())
        assert figures_of_bob(totals) == counted(25, idle=1)
    totals.update(2, pool(bob=7))
    assert figures_of_bob(totals) == counted(32, idle=2)


def test_a_peer_that_is_registered_again_between_two_reports(totals):
    totals.update(2, pool(bob=1))
    assert figures_of_bob(totals) == counted(26, idle=2)


def test_the_counters_stay_after_the_workers_have_exited(totals):
    totals.update(2, pool())
    totals.update(2, {})
    totals.update(1, {})
    assert figures_of_bob(totals)["successful_requests"] == 25


def test_a_peer_that_all_workers_have_unregistered_is_forgotten(totals):
    totals.update(2, pool())
    totals.update(1, pool())
    assert figures_of_bob(totals) is None
    totals.update(1, pool(bob=1))
    assert figures_of_bob(totals) == counted(1, idle=1)


def test_a_forked_worker_leaves_only_its_own_counts(totals):
    totals.update(3, pool(inherited={"bob": 20}, bob=23))
    totals.update(3, pool(inherited={"bob": 20}))
    assert figures_of_bob(totals) == counted(28, idle=2)
