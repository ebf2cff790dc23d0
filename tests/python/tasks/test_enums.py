"""Enums of texts and numbers, which the receiver restores by its annotation."""

import enum
import sys
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import make_dataclass
from typing import Annotated, Any, Final, Literal, NamedTuple, NewType, NotRequired, TypeAliasType, TypedDict

import pytest
from waiting import until

from peercore import cbor
from peercore.mesh.tasks.enums import restore_enums
from peercore.mesh.tasks.values import build_task, encode_fields
from peercore.tasks import Task


class Mode(str, enum.Enum):  # noqa: UP042 - many applications define their enums so
    DRY_RUN = "dry-run"
    LIVE = "live"

    @classmethod
    def _missing_(cls, value):
        return cls.LIVE


class Right(enum.IntFlag):
    READ = 1
    WRITE = 2


Level, Rate = enum.IntEnum("Level", "LOW"), enum.Enum("Rate", {"HALF": 0.5}, type=float)


class Plan(TypedDict):
    mode: NotRequired[Mode]
    title: str
    steps: list[Plan]


class Pair(NamedTuple):
    title: str
    mode: Mode


type Same[T] = T
type Table[Value, Key] = dict[Key, Value]
type Tree[T] = T | list[Tree[T]]
type Deep[T] = T | Deep[list[T]] | Deep[set[T]]


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Mode, Mode.LIVE),
        (Rate, Rate.HALF),
        (Right, Right.READ | Right.WRITE),
        (list[Mode | Level | None], [Mode.LIVE, Level.LOW, None, "unknown", 7, True, 1.0]),
        (Mapping[Mode, Sequence[Level]], {Mode.LIVE: [Level.LOW]}),
        (dict[tuple[Mode, str], frozenset[Level]], {(Mode.LIVE, "live"): {Level.LOW}}),
        (Counter[Level], {Level.LOW: 1}),
        (tuple[Mode, ...], [Mode.LIVE] * 3),
        (Final[Annotated[Mode, []]], Mode.LIVE),
        (Literal[Mode.LIVE], Mode.LIVE),
        (NewType("Chosen", Mode), Mode.LIVE),
        (TypeAliasType("Modes", list[Mode]), [Mode.LIVE]),
        (Same[Mode], Mode.LIVE),
        (Table[Mode, str], {"live": Mode.LIVE}),
        (Tree[Mode], [Mode.LIVE, [Mode.LIVE]]),
        (Deep[int], [1]),
        (Plan, {"title": "live", "steps": [{"mode": Mode.LIVE, "unknown": "live"}]}),
        (Pair, ["live", Mode.LIVE]),
        (tuple[Mode, Mode], ["live"]),
        (list[Mode], "live"),
        (Mode, ["live"]),
        (Any, "live"),
        ("OnlyForTypeCheckers", "live"),
        (enum.Enum("Bare", {"LIVE": "live"}), "live"),
    ],
)
def test_a_field_arrives_as_it_was_given_without_pydantic(monkeypatch, annotation, value):
    monkeypatch.setitem(sys.modules, "pydantic", None)
    cls = make_dataclass("Work", [("value", annotation)])
    fields, shape = encode_fields(cls(value))
    assert (cbor.decode(fields), shape.is_typed) == ({"value": value}, False)  # so every release reads it
    assert repr(build_task(cls, fields).value) == repr(value)


def test_data_without_enums_is_not_walked():
    cls, numbers = make_dataclass("Work", [("value", tuple[Mode, list[float]])]), [0.5]
    mode, same = restore_enums(cls, "value", ["live", numbers])
    assert mode is Mode.LIVE
    assert same is numbers


def test_another_annotation_may_name_what_only_type_checkers_import():
    class Lazy(Task):
        mode: Mode
        options: OnlyForTypeCheckers  # noqa: F821

    assert build_task(Lazy, encode_fields(Lazy(Mode.LIVE, {}))[0]).mode is Mode.LIVE


def test_a_string_annotation_may_name_type_parameters():
    class Tagged[T, Kind: Mode](Task):
        value: "tuple[T, Kind]"  # noqa: UP037 - as with `from __future__ import annotations`

    assert build_task(Tagged, encode_fields(Tagged((1, Mode.LIVE)))[0]).value[1] is Mode.LIVE


async def test_the_task_its_hook_and_its_result_get_the_enum(team):
    class Purge(Task):
        mode: Mode

        def process(self) -> list[Mode]:
            seen.append(self.mode)
            return [self.mode]

        def success(self, result):
            seen.extend([self.mode, *result])

    seen = []
    team.tasks.serve(Purge)
    seen.extend(await (await team.tasks.submit(Purge(Mode.DRY_RUN))).result())
    await until(lambda: len(seen) == 4)
    assert all(each is Mode.DRY_RUN for each in seen)
