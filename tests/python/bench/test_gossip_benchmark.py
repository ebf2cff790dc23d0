"""The benchmark of gossip with heartbeats."""

import pytest

from benchmarks.distributed_registry import gossip
from peercore.bench.rounds import ResultsDiffer


@pytest.mark.extended
@pytest.mark.integration
def test_a_quick_run_prints_the_rows(capsys):
    assert gossip.main(["--quick"]) is None
    printed = capsys.readouterr().out
    assert all(name in printed for name in gossip.FLOORS)


async def test_gossip_that_carries_no_heartbeats_is_noticed(monkeypatch):
    cluster = gossip.Cluster(100, signed=False)
    await cluster.settle()
    cluster.verify()
    monkeypatch.setattr(gossip.DistributedRegistry, "on_gossip", lambda *_: None)
    for _ in range(2):
        await cluster.sample()
    with pytest.raises(ResultsDiffer, match="lacks some of the 100 agents"):
        cluster.verify()
