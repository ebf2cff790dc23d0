"""When a schedule is due: at a fixed interval, or by a cron expression.

Times are Unix time in whole milliseconds. A due time is part of a job's id, so every member must compute exactly the
same value, which floating-point seconds would not guarantee.
"""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from datetime import UTC, datetime, timedelta, tzinfo
lazy from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from peercore.base import clock
from peercore.base.extras import needs_extra
from peercore.base.options import check_text, read_interval

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MIN_INTERVAL_S = 0.001
_MAX_INTERVAL_S = 100 * 365.25 * 86400
_CRON_FIELDS = ("minute", "hour", "day of month", "month", "day of week")
_CRON_PERIODS = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


class Timing(ABC):
    """An endless series of due times. Timings with the same `description` have the same due times."""

    description: str

    @abstractmethod
    def next_after(self, time_ms: int) -> int:
        """Return the first due time that is later than `time_ms`."""

    def is_due_at(self, time_ms: int) -> bool:
        """Return whether a time is one of the due times."""
        return self.next_after(time_ms - 1) == time_ms

    def latest_between(self, after_ms: int, until_ms: int) -> int | None:
        """Return the last due time that is later than `after_ms` and no later than `until_ms`, if there is one."""
        latest_ms = self.next_after(after_ms)
        if latest_ms > until_ms:
            return None
        # A binary search, because a long downtime may have missed millions of due times.
        while self.next_after(latest_ms) <= until_ms:
            middle_ms = (latest_ms + until_ms) // 2
            candidate_ms = self.next_after(middle_ms)
            if candidate_ms <= until_ms:
                latest_ms = candidate_ms
            else:
                until_ms = middle_ms
        return latest_ms


class Interval(Timing):
    """Due at each multiple of an interval since the Unix epoch."""

    def __init__(self, every: float | timedelta) -> None:
        seconds = read_interval("every", every)
        if isinstance(every, bool) or not _MIN_INTERVAL_S <= seconds <= _MAX_INTERVAL_S:
            raise ValueError(f"every must be between a millisecond and 100 years, not {every!r}")
        self._interval_ms = round(seconds * 1000)
        self.description = f"every {self._interval_ms / 1000:.15g} s"

    def next_after(self, time_ms: int) -> int:
        """See `Timing`."""
        return (time_ms // self._interval_ms + 1) * self._interval_ms


class Cron(Timing):
    """Due whenever the local time in a time zone matches a cron expression."""

    def __init__(self, expression: str, zone_name: str) -> None:
        check_text(cron=expression)
        with needs_extra("cron", "cron="):
            from cronsim import CronSim, CronSimError

        # cronsim also accepts a sixth field for seconds, but then ignores daylight saving changes.
        fields = _CRON_PERIODS.get(expression.strip().lower(), expression).upper().split()
        if len(fields) != len(_CRON_FIELDS):
            raise ValueError(
                f"cron must have five fields ({', '.join(_CRON_FIELDS)}) or be one of {', '.join(_CRON_PERIODS)}, "
                f"not {expression!r}"
            )
        # cronsim reads SUN as 0, and so would reject a range such as SAT-SUN for running backwards.
        fields[-1] = re.sub(r"(MON|TUE|WED|THU|FRI|SAT)-SUN", r"\1-7", fields[-1])
        self._expression = " ".join(fields)
        self._zone = _find_zone(zone_name)
        self._matches_after = CronSim
        self.description = f"{self._expression} ({zone_name})"
        try:
            self._runs_every_hour = len(CronSim(self._expression, _EPOCH).hours) == 24
        except CronSimError as error:
            raise ValueError(f"the cron expression {expression!r} is invalid: {error}") from None
        self.next_after(wall_ms())  # rejects an expression that never matches

    def next_after(self, time_ms: int) -> int:
        """See `Timing`."""
        start = datetime.fromtimestamp(time_ms // 1000, self._zone)
        for match in self._matches_after(self._expression, start):
            match_ms = round(match.timestamp()) * 1000
            # An hour repeats when daylight saving time ends. During its second pass, cronsim may return a time from
            # the first. Only a schedule that runs around the clock is due in both passes.
            is_duplicate = match.fold == 1 and not self._runs_every_hour
            if match_ms > time_ms and not is_duplicate:
                return match_ms
        raise ValueError(f"the cron expression {self._expression!r} matches no date")


def read_timing(every: float | timedelta | None, cron: str | None, zone: str | tzinfo | None) -> Timing:
    """Return the timing for the arguments of `Tasks.schedule`. Raises TypeError or ValueError."""
    if every is not None and cron is not None:
        raise ValueError("a schedule takes either every= or cron=, not both")
    if cron is not None:
        return Cron(cron, _name_of(zone))
    if every is None:
        raise ValueError("a schedule needs every= or cron=")
    if zone is not None:
        raise ValueError("timezone= applies only to cron=, because every= counts from the Unix epoch")
    return Interval(every)


def wall_ms() -> int:
    """Return the current time."""
    return int(clock.wall() * 1000)


def format_time(time_ms: int) -> str:
    """Return a time such as ``2030-01-31T07:00:00Z``, with milliseconds only if it has any."""
    moment = _EPOCH + timedelta(milliseconds=time_ms)
    precision = "milliseconds" if moment.microsecond else "seconds"
    return moment.isoformat(timespec=precision).replace("+00:00", "Z")


def read_time(text: str) -> int | None:
    """Return the time for which `format_time` returns `text`, or None if there is none."""
    try:
        moment = datetime.fromisoformat(text.removesuffix("Z")).replace(tzinfo=_EPOCH.tzinfo)
    except ValueError:
        return None
    time_ms = (moment - _EPOCH) // timedelta(milliseconds=1)
    return time_ms if format_time(time_ms) == text else None


def _name_of(zone: str | tzinfo | None) -> str:
    """Return a time zone's IANA name, by which members compare their timings."""
    if zone is None or zone is UTC:
        return "UTC"
    name = getattr(zone, "key", zone)
    if not isinstance(name, str):
        raise TypeError(f"timezone must be an IANA name such as 'Europe/Berlin', or its ZoneInfo, not {zone!r:.100}")
    return name


def _find_zone(name: str) -> tzinfo:
    if name == "UTC":  # it must also work on a slim image, which has no time zone database
        return UTC
    try:
        return ZoneInfo(name)
    except ZoneInfoNotFoundError, ValueError, OSError:
        raise ValueError(
            f"unknown timezone {name!r}: use an IANA name such as 'Europe/Berlin', "
            "and install the tzdata package if this system has no time zone database"
        ) from None
