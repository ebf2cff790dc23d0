"""Values that travel as plain data, and that an annotation rebuilds."""

from __future__ import annotations

import datetime
import enum
import math
import os
import subprocess
import sys
from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Any
from uuid import UUID, uuid4

import pydantic
import pytest
from waiting import until

import peercore
from peercore import cbor
from peercore.errors import TaskFailed
from peercore.mesh.tasks.typed import Converted, from_plain, may_return_typed, to_plain
from peercore.tasks import Task

if TYPE_CHECKING:
    from nowhere import Unknown


class Colour(enum.Enum):
    RED = "red"


class Level(enum.IntEnum):
    HIGH = 3


@dataclass(frozen=True)
class Point:
    x: float
    y: float = 0


@dataclass(frozen=True)
class Named(Point):
    name: str = ""


@dataclass(eq=False)
class Scan:
    image: bytes
    level: Level
    corners: tuple[Point, ...] = ()
    size: int = field(init=False)

    def __post_init__(self):
        self.size = len(self.image)


class Order(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(strict=True)

    number: UUID = pydantic.Field(alias="orderNumber", default_factory=uuid4)
    receipt: bytes = b"\xff\x00"
    shop: pydantic.HttpUrl = pydantic.HttpUrl("https://shop.example/")
    within: datetime.timedelta = datetime.timedelta(hours=1, microseconds=1)
    parts: list[Order] = []


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


class Lossy(pydantic.BaseModel):
    hidden: int = pydantic.Field(default=0, exclude=True)


def with_field(annotation):
    return make_dataclass("Work", [("value", annotation)])


def travelled(annotation, value):
    cls = with_field(annotation)
    return from_plain(cls, "value", Converted(*cbor.decode(cbor.encode(to_plain(cls, "value", value)))))


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (UUID, uuid4()),
        (Decimal, Decimal("1.10")),
        (Path, Path("/a/b")),
        (Colour | None, Colour.RED),
        (datetime.date, datetime.date(2030, 1, 2)),
        (datetime.datetime, datetime.datetime(2030, 1, 2, microsecond=7)),
        (dict[UUID, list[Point]], {uuid4(): [Point(1.5)]}),
        (dict[tuple[Colour, int], bytes], {(Colour.RED, 1): b"\xff"}),
        (frozenset[Point], frozenset({Point(1.0), Point(2.0)})),
        (set[Colour], {Colour.RED}),
        (set[tuple[Colour, ...]], {(Colour.RED,) * count for count in range(40)}),
        (tuple[Path, datetime.datetime], (Path("a"), datetime.datetime.now(datetime.UTC))),
        (Order, Order(parts=[Order()])),
        (Point | Named, Named(1.0, name="n")),
        (pydantic.RootModel[list[UUID]], pydantic.RootModel[list[UUID]]([uuid4()])),
    ],
    ids=lambda each: type(each).__name__,
)
def test_a_value_comes_back_equal(annotation, value):
    rebuilt = travelled(annotation, value)
    assert (rebuilt, type(rebuilt)) == (value, type(value))


def test_a_model_remembers_which_fields_it_was_given():
    given = {uuid4(): Order(receipt=b"", parts=[Order(), Order(within=datetime.timedelta(1))])}
    ((sent,), (rebuilt,)) = given.values(), travelled(dict[UUID, Order], given).values()
    assert (rebuilt, rebuilt.model_dump(exclude_unset=True)) == (sent, sent.model_dump(exclude_unset=True))


def test_an_exception_of_the_values_own_class_is_no_misfit():
    @dataclass
    class Broken:
        def __post_init__(self):
            raise LookupError("its own")

    with pytest.raises(LookupError, match="its own"):
        from_plain(with_field(Broken), "value", Converted({}))


def test_an_annotation_tells_whether_a_result_may_be_typed():
    def returning(annotation):
        def process(self):
            pass

        process.__annotations__ = {"return": annotation}
        return may_return_typed(type("Work", (), {"process": process}))

    assert all(map(returning, (Point, Order | None, dict[str, list[Decimal]], Colour, datetime.date)))
    assert not any(map(returning, (None, Any, Level, datetime.datetime, list[int] | None, "Unknown")))


def test_a_class_needs_no_equality_and_may_hold_nan():
    scan = travelled(Scan, Scan(b"\xff\xfe", Level.HIGH, (Point(math.nan),)))
    assert (scan.image, scan.size, scan.level.name, math.isnan(scan.corners[0].x)) == (b"\xff\xfe", 2, "HIGH", True)


@pytest.mark.parametrize(
    ("annotation", "value", "cause"),
    [
        (Point, Named(1), "of type Named, and would arrive as Point"),
        (Any, Decimal(1), "of type Decimal, and would arrive as str"),
        (dict, {"a": uuid4()}, r"value\['a'\] is of type UUID"),
        (int | Decimal, Decimal(1), "would arrive as int"),
        (datetime.date, datetime.datetime(2030, 1, 2), "would arrive as date"),
        (Point, Point("1"), r"value\['x'\] would be changed by serialization"),
        (Point, uuid4(), "cannot be deserialized from its type annotation"),
        (Lossy, Lossy(hidden=1), r"\['hidden'\] would be changed by serialization"),
        (Login, Login(password="secret"), "SecretStr cannot be encoded"),
        (dict, {Path("a"): 1, "a": 2}, "two keys"),
        (dict[Point, int], {Point(1): 1}, "key of type Point"),
        (list, [object()], "object cannot be encoded"),
        (list, iter([1]), "list_iterator cannot be encoded"),
        ("Unknown", Point(1), "'Unknown' is not defined"),
    ],
)
def test_a_value_that_would_change_is_refused(annotation, value, cause):
    with pytest.raises(TypeError, match=cause):
        to_plain(with_field(annotation), "value", value)


def test_a_value_that_contains_itself_is_refused():
    (circle := [Point(1)]).append(circle)
    with pytest.raises(ValueError, match="contains itself"):
        to_plain(with_field(list), "value", circle)


@dataclass
class Base:
    datetime: datetime.date | None = None
    other: Unknown = None


def test_an_inherited_annotation_is_read_alone_and_in_its_module():
    assert from_plain(type("Work", (Base,), {}), "datetime", Converted("2030-01-02")) == datetime.date(2030, 1, 2)


def test_a_field_does_not_lose_what_its_annotation_lacks():
    plain = to_plain(with_field(list[Named]), "value", [Named(1, name="n")])
    with pytest.raises(TypeError, match=r"value\[0\]\['name'\] is unknown"):
        from_plain(with_field(list[Point]), "value", plain)


class Move(Task):
    point: Point
    pair: tuple[int, int] = (1, 2)
    level: Level = Level.HIGH

    def process(self) -> list[Point]:
        assert (self.pair, type(self.level)) == ([1, 2], Level)
        return [Point(self.point.x + 1)]

    def success(self, result):
        HOOKS.append((self.point, result))


class Unannotated(Task):
    def process(self):
        return [*self.inputs, Colour.RED]


class Paint(Task):
    colour: Colour

    def process(self) -> Point:
        return Named(1) if self.colour is Colour.RED else Point(1)


HOOKS = []


async def test_fields_results_and_hooks_are_rebuilt_also_after_a_restart(team):
    HOOKS.clear()
    job = await team.tasks.submit(Move(Point(1.5)))
    last = await team.tasks.submit(Unannotated(), after=[job])
    await team.boss.stop()
    await team.boss.start()
    (await team.worker(cls=Move)).tasks.serve(Unannotated)
    assert (await job.result(), await last.result()) == ([Point(2.5)], [[{"x": 2.5, "y": 0}], "red"])
    await until(lambda: HOOKS)
    assert [(Point(1.5), [Point(2.5)])] == HOOKS


async def test_what_would_change_is_refused_at_both_ends(team):
    await team.worker(cls=Paint)
    with pytest.raises(TypeError, match=r"Move\.point is of type Named"):
        await team.tasks.submit(Move(Named(1)))
    with pytest.raises(TaskFailed, match="the result of Paint is of type Named"):
        await (await team.tasks.submit(Paint(Colour.RED))).result()


async def test_a_value_that_no_worker_knows_holds_up_no_other_job(team):
    await team.worker(cls=Paint)
    shade = enum.Enum("Colour", {"RED": "red", "BLUE": "blue"})
    newer = type("Paint", (Task,), {"__annotations__": {"colour": shade}})
    blue, red = [await team.tasks.submit(newer(each)) for each in (shade.BLUE, shade.RED)]
    with pytest.raises(TaskFailed, match="Named"):
        await red.result()
    assert blue.status in ("waiting", "running")


@pytest.mark.extended
@pytest.mark.slow
def test_a_type_checker_knows_the_result(tmp_path):
    program = """
from typing import assert_type
from peercore import Mesh, SyncMesh
from peercore.tasks import Job, Task

class Plain(Task):
    def process(self) -> int: return 1

class Async(Task):
    async def process(self) -> str: return ""

async def use(mesh: Mesh, other: SyncMesh) -> Job:
    assert_type(await (await mesh.tasks.submit(Plain())).result(), int)
    assert_type(await (await mesh.tasks.submit(Async(), retries=1)).result(), str)
    assert_type([each async for each in mesh.tasks.map([Async()])], list[str])
    assert_type((other.tasks.submit(Async()).result(), list(other.tasks.map([Plain()]))), tuple[str, list[int]])
    assert_type(other.run(lambda inner: inner.find_agents("a")), list[str])
    other.tasks.submit(Plain(), retrys=1)  # type: ignore[call-overload]
    mesh.tasks.map([Plain()], retrys=1)  # type: ignore[call-overload]
    mesh.tasks.map([Plain()], delay="1")  # type: ignore[call-overload]
    SyncMesh(None, hub="yes")  # type: ignore[arg-type]
    return await mesh.tasks.submit(Plain(), after=[await mesh.tasks.submit(Async())])
"""
    command = [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent", "-c", program]
    environment = os.environ | {"PYTHONPATH": str(Path(peercore.__file__).parents[1])}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


type Prices = Decimal | list[Prices]
type Numbers = int | list[Numbers]


def test_an_alias_shows_whether_a_result_is_typed():
    class Quote(Task):
        def process(self) -> Prices: ...

    class Count(Task):
        def process(self) -> Numbers: ...

    assert (may_return_typed(Quote), may_return_typed(Count)) == (True, False)
