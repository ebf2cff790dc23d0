"""`ServiceInfo`, the record of one agent in a `ServiceRegistry`, and its conversion to and from JSON values.

`ServiceInfo.from_dict` is strict about types, and its errors name the field. v1.2 checked no types, and its files must
still load, so `agent_of` is the lenient version. `usual_agents` and `entry_of` use native fast paths unless the
application has patched the class.
"""

from __future__ import annotations

import contextlib
import copy
import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, Optional, Self

from peercore import _core
from peercore.compat import check_compat

MAX_CLOCK_SKEW_S = 60.0
"""How far ahead the clock of an agent's host may be: a heartbeat further in the future is no sign of life."""

_ISO_START = re.compile(r"\d{4}-?(\d\d-?\d\d|W\d\d-?\d)([Tt _]|$)")
"""`fromisoformat` takes any character after the date, so it would read epoch milliseconds as a day in 1701."""

_from_iso = datetime.fromisoformat

Record = dict[str, Any]
"""An agent's entry in `registry.json`."""


def utc_now() -> datetime:
    """The wall clock's time, aware, in UTC."""
    return datetime.now(UTC)


@dataclass
class ServiceInfo:
    """An agent in a `ServiceRegistry`, with its endpoint, its capabilities and the time of its last heartbeat.

    ``registered_at`` and ``last_heartbeat`` default to the current time. A time without a time zone is taken as UTC.
    ``endpoint`` is None for an agent that cannot be called, such as one that only polls.
    """

    entity_id: str
    entity_name: str
    endpoint: str
    capabilities: list[str]
    registered_at: datetime = field(default_factory=utc_now)
    last_heartbeat: datetime = field(default_factory=utc_now)
    solana_address: Optional[str] = None  # noqa: UP045

    def is_alive(
        self, timeout_sec: int = 60, *, max_clock_skew: float = MAX_CLOCK_SKEW_S, compat: str | None = None
    ) -> bool:
        """Return whether the last heartbeat is less than `timeout_sec` seconds old.

        Parameters
        ----------
        max_clock_skew
            The seconds by which the heartbeat may lie in the future. With a later heartbeat, the agent is not alive.
        compat
            With ``"v1.2"``, whole days of the heartbeat's age are ignored, as in v1.2.

        Raises
        ------
        ValueError
            `compat` is unknown.
        """
        return alive_at(self, utc_now(), timeout_sec, max_clock_skew, check_compat(compat))

    def to_dict(self) -> dict[str, Any]:
        """Return the fields as a dict, with times in ISO 8601 and a copy of the capabilities."""
        return {
            "entity_id": self.entity_id,
            "entity_name": self.entity_name,
            "endpoint": self.endpoint,
            "capabilities": _copy_of(self.capabilities),
            "registered_at": self.registered_at.isoformat(),
            "last_heartbeat": self.last_heartbeat.isoformat(),
            "solana_address": self.solana_address,
        }

    @classmethod
    def from_dict(cls, data: dict[str, Any]) -> Self:
        """Create an agent from a dict such as `to_dict` returns.

        Only ``capabilities`` and ``solana_address`` may be missing. Unknown keys are ignored. A time without a UTC
        offset is taken as UTC.

        Raises
        ------
        KeyError
            A required key is missing.
        TypeError
            A value has the wrong type.
        ValueError
            A time cannot be parsed.
        """
        entity_id = data["entity_id"]
        name = data["entity_name"]
        endpoint = data["endpoint"]
        if not type(entity_id) is type(name) is type(endpoint) is str:  # saves three calls for each valid agent
            text(entity_id, "entity_id")
            text(name, "entity_name")
            text_or_none(endpoint, "endpoint")
        address = data.get("solana_address")
        return cls(  # keywords would add a third to the time
            entity_id,
            name,
            endpoint,
            texts(data.get("capabilities", []), "capabilities"),
            moment(data["registered_at"], "registered_at"),
            moment(data["last_heartbeat"], "last_heartbeat"),
            None if address is None else text(address, "solana_address"),
        )


_core.set_agent_class(ServiceInfo)
_OWN_TO_DICT = ServiceInfo.to_dict
_OWN_FROM_DICT = vars(ServiceInfo)["from_dict"]


def usual_agents(entries: list[Any]) -> dict[str, ServiceInfo] | None:
    """Return the agents by id, quickly. None if an entry is unusual or `from_dict` is patched."""
    return _core.agents_of_entries(entries) if vars(ServiceInfo)["from_dict"] is _OWN_FROM_DICT else None


def agent_of(entry: Any) -> ServiceInfo:
    """Return the agent that v1.2 would load from an entry. It checks no types, so this takes more than `from_dict`.

    Raises KeyError, TypeError and ValueError that name the field.
    """
    if not isinstance(entry, dict):
        raise TypeError(f"an object is expected, not {type(entry).__name__}")
    with contextlib.suppress(TypeError):
        return ServiceInfo.from_dict(entry)
    entity_id = entry["entity_id"]
    capabilities = entry.get("capabilities")
    return ServiceInfo(
        entity_id if type(entity_id) is int else text(entity_id, "entity_id"),  # type: ignore[arg-type]
        entry["entity_name"],
        entry["endpoint"],
        [] if capabilities is None else _copy_of(capabilities),
        moment(entry["registered_at"], "registered_at"),
        moment(entry["last_heartbeat"], "last_heartbeat"),
        entry.get("solana_address"),
    )


def entry_of(info: ServiceInfo) -> Record:
    """Return an agent's entry in the file. Raises an error if a caller has assigned what could not be read again."""
    record = _core.entry_of_agent(info) if ServiceInfo.to_dict is _OWN_TO_DICT else None
    if record is None:
        record = info.to_dict()
        agent_of(record)
        for name, value in record.items():
            try:
                json.dumps(value)
            except TypeError, ValueError, RecursionError:
                raise TypeError(f"{name} must be JSON-serializable, not {_shown(value)}") from None
    return record


def alive_at(info: ServiceInfo, now: datetime, timeout_s: float, max_clock_skew_s: float, v1_2: bool = False) -> bool:
    """Whether `info` is alive at the aware time `now`. See `ServiceInfo.is_alive`."""
    age = now - aware(info.last_heartbeat)
    if v1_2:
        return age.seconds < timeout_s
    return -max_clock_skew_s <= age.total_seconds() < timeout_s


def copied[Info: ServiceInfo](info: Info) -> Info:
    """Return a copy that shares nothing mutable with `info`; attributes that a caller has added are kept."""
    if type(info) is ServiceInfo:  # `copy.copy` takes five times as long
        twin = object.__new__(type(info))
        twin.__dict__ = info.__dict__.copy()
    else:
        twin = copy.copy(info)
    twin.capabilities = _copy_of(info.capabilities)
    return twin


def _copy_of(capabilities: Any) -> Any:
    if type(capabilities) is list:
        return capabilities.copy()
    # v1.2 also searches these types with `in`, and converting them to a list would change the result.
    if isinstance(capabilities, (str, dict)):
        return copy.copy(capabilities)
    return list(capabilities) if isinstance(capabilities, Iterable) else texts(capabilities, "capabilities")


def aware(when: datetime) -> datetime:
    """Return `when`, taken as UTC where it has no offset."""
    return when.replace(tzinfo=UTC) if when.utcoffset() is None else when


def moment(value: Any, name: str, *, reject_naive: bool = False) -> datetime:
    """Parse an ISO 8601 string as an aware datetime. Raises TypeError and ValueError that name the field."""
    try:
        when = _from_iso(value)
        if when.tzinfo is not None and value[10] == "T":  # as we and v1.2 write it
            return when
    except TypeError, ValueError:
        pass
    written = text(value, name).strip()
    try:
        if not _ISO_START.match(written):
            raise ValueError("it does not start with a date, year first")
        when = _from_iso(re.sub(r" ?(Z|z|UTC)$", "+00:00", written))
    except ValueError as error:
        raise ValueError(f"{name} must be a time like 2026-01-02T03:04:05Z, got {_shown(value)}: {error}") from None
    if reject_naive and when.utcoffset() is None:
        raise ValueError(f"{name} has no offset from UTC: {value}")
    return aware(when)


def text(value: Any, name: str) -> str:
    """Return `value`, a str. Raises TypeError that names the field."""
    if not isinstance(value, str):
        raise TypeError(f"{name} must be a str, not {type(value).__name__}: {_shown(value)}")
    return value


def text_or_none(value: Any, name: str) -> Any:
    """Return `value`, a str or None. Raises TypeError that names the field."""
    return None if value is None else text(value, name)


def texts(value: Any, name: str) -> list[str]:
    """Return a new list of the strings in `value`. Raises TypeError that names the field; one string is no list."""
    if type(value) is not list and (isinstance(value, (str, bytes, Mapping)) or not isinstance(value, Iterable)):
        raise TypeError(f'{name} must be a list of str, not {type(value).__name__}: {_shown(value)}; write ["a", "b"]')
    items = list(value)
    for each in items:
        if not isinstance(each, str):
            text(each, f"{name}[{items.index(each)}]")
    return items


def _shown(value: Any) -> str:
    try:
        return f"{value!r:.80}"
    except RecursionError:
        return "(nested too deeply to show)"


def entry_problem(error: Exception) -> str:
    """Return what is wrong with an entry for which `ServiceInfo.from_dict` raised `error`."""
    return f"{error.args[0]} is missing" if isinstance(error, KeyError) else str(error)
