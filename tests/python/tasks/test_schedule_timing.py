"""The due times of schedules."""

import random
import sys
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from peercore.mesh.tasks.schedules.timing import Cron, Interval, format_time, read_timing

MINUTE_MS = 60_000
DAY_MS = 86_400_000


def utc(text):
    return int(datetime.fromisoformat(f"{text}+00:00").timestamp()) * 1000


def due_times(timing, after_ms, until_ms):
    times = []
    while (after_ms := timing.next_after(after_ms)) <= until_ms:
        times.append(after_ms)
    return times


@pytest.mark.parametrize(
    ("timing", "expected"),
    [
        (Interval(300), "2027-01-02T09:25:00Z"),
        (Interval(0.1), "2027-01-02T09:20:00.100Z"),
        (Interval(timedelta(weeks=1)), "2027-01-07T00:00:00Z"),  # the epoch was a Thursday
        (Cron("20 9 * * *", "UTC"), "2027-01-03T09:20:00Z"),
        (Cron("@hourly", "UTC"), "2027-01-02T10:00:00Z"),
        (Cron(" @Midnight\n", "UTC"), "2027-01-03T00:00:00Z"),
        (Cron("@weekly", "Pacific/Honolulu"), "2027-01-03T10:00:00Z"),  # where it is still Friday
        (Cron("@monthly", "UTC"), "2027-02-01T00:00:00Z"),
        (Cron("@yearly", "UTC"), "2028-01-01T00:00:00Z"),
        (Cron("@annually", "UTC"), "2028-01-01T00:00:00Z"),
        (read_timing(None, "@daily", ZoneInfo("Asia/Kathmandu")), "2027-01-02T18:15:00Z"),
        (read_timing(None, "@daily", UTC), "2027-01-03T00:00:00Z"),
        (Cron("0 7 * * mon-fri", "Europe/Berlin"), "2027-01-04T06:00:00Z"),
        (Cron("0 7 * * sat-sun", "UTC"), "2027-01-03T07:00:00Z"),
        (Cron("0 12 * * SUN-SUN", "UTC"), "2027-01-03T12:00:00Z"),
        (Cron("0 0 29 2 *", "Asia/Kolkata"), "2028-02-28T18:30:00Z"),
    ],
)
def test_the_next_due_time(timing, expected):
    assert format_time(timing.next_after(utc("2027-01-02T09:20"))) == expected


@pytest.mark.parametrize(
    ("expression", "day", "expected"),
    [
        # Berlin skips 02:00 to 03:00 at 01:00 UTC.
        ("30 2 * * *", "2027-03-28", ["01:00"]),
        ("0,30 2,3 * * *", "2027-03-28", ["01:00", "01:30"]),
        ("30 * * * *", "2027-03-28", ["00:30", "01:30", "02:30"]),
        # Berlin repeats 02:00 to 03:00 from 01:00 UTC.
        ("30 2 * * *", "2027-10-31", ["00:30"]),
        ("*/20 2 * * *", "2027-10-31", ["00:20", "00:40"]),
        ("30 */2 * * *", "2027-10-31", ["00:30"]),
        ("30 * * * *", "2027-10-31", ["00:30", "01:30", "02:30"]),
    ],
)
def test_a_daylight_saving_change_gives_the_same_due_times_from_any_start(expression, day, expected):
    timing = Cron(expression, "Europe/Berlin")
    expected_ms = [utc(f"{day}T{time}") for time in expected]
    end_ms = utc(f"{day}T03:00")
    for start_ms in range(utc(f"{day}T00:00"), end_ms, 5 * MINUTE_MS):
        assert due_times(timing, start_ms, end_ms) == [each for each in expected_ms if each > start_ms]


@pytest.mark.parametrize("timing", [Interval(4321.5), Cron("10,11 2 * * *", "Europe/Berlin"), Cron("0 0 1 * *", "UTC")])
def test_the_latest_due_time_is_the_last_of_all_that_were_missed(timing):
    dice = random.Random(0)
    for _ in range(50):
        after_ms = utc("2027-10-28T00:00") + dice.randrange(4 * DAY_MS)
        until_ms = after_ms + dice.randrange(4 * DAY_MS)
        assert timing.latest_between(after_ms, until_ms) == max(due_times(timing, after_ms, until_ms), default=None)


@pytest.mark.parametrize("timing", [Interval(0.001), Cron("* * * * *", "Europe/Berlin")])
def test_decades_of_missed_due_times_are_not_enumerated(timing):
    assert timing.latest_between(0, utc("2027-01-02T09:20")) == utc("2027-01-02T09:20")


def test_cron_names_its_missing_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "cronsim", None)
    with pytest.raises(ModuleNotFoundError, match=r"peercore\[cron\]"):
        Cron("* * * * *", "UTC")
