"""The warning about clocks that disagree."""

from clock_warnings import forget_clock_warnings

from peercore.base.clock_offset import check_clock_offset


def test_each_peer_is_named_once_and_only_a_few_at_a_time(monkeypatch, caplog):
    forget_clock_warnings(monkeypatch)
    for offset_s in (100, -100, -3600, -3600):
        check_clock_offset("a", offset_s)
    assert [each.partition(".")[0] for each in caplog.messages] == ["The clock of a is about 3600 s behind this host's"]
    for number in range(100):
        check_clock_offset(str(number), 500)
    assert len(caplog.messages) == 10
