"""What the common drop-in tests need to know about a service."""

from __future__ import annotations

import datetime
import importlib
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass, field
from types import ModuleType
from typing import Any

from baseline_modules import baseline

BASELINE = "baseline"
NATIVE = "native"
IMPLEMENTATIONS = (BASELINE, NATIVE)


@dataclass(frozen=True)
class Method:
    """A public method or function: its v1.2 signature, and how to call it."""

    name: str
    signature: str
    args: tuple[Any, ...] = ()
    kwargs: dict[str, Any] = field(default_factory=dict)
    """The same call by keyword."""
    is_async: bool = True
    any_keyword: bool = False
    """Whether it takes keywords that its signature does not name."""


def _nothing(_: Any) -> None:
    """Most objects can be used as they are."""


@dataclass(frozen=True)
class Class:
    """A public class: how to make an object, its methods, and the private ones that callers override or call."""

    name: str
    make: Callable[[ModuleType], Any]
    signature: str
    methods: tuple[Method, ...]
    state: Callable[[Any], Any]
    """What its methods can change, comparable."""
    arguments: tuple[Any, ...] = ()
    """The fewest its constructor takes, for subclasses and other processes."""
    prepare: Callable[[Any], None] = _nothing
    """What a new object needs before its methods can be called with their arguments here; `make` has done it."""


@dataclass(frozen=True)
class SelfCall:
    """`outer` calls `inner` through self or an attribute (`path`), so an override of it has to be honoured."""

    class_name: str
    outer: Method
    path: str
    inner: str
    override: Callable[..., Any]
    """Stands in for `inner`, taking the object and `inner`'s arguments."""
    seen: Callable[[Any], bool]
    """Whether a result of `outer` shows that the override ran."""
    is_native: bool = True
    """Whether ours runs no Python function where nothing is overridden."""


@dataclass(frozen=True)
class Dataclass:
    """A public dataclass, and the source text of constructor arguments, for processes of their own as well."""

    name: str
    plain: str
    """The fewest there can be."""
    other: str
    """With other than default values; may name `module` and `datetime`."""

    def make(self, module: ModuleType) -> Any:
        return self._make(module, self.other)

    def make_plain(self, module: ModuleType) -> Any:
        return self._make(module, self.plain)

    def _make(self, module: ModuleType, arguments: str) -> Any:
        return eval(f"module.{self.name}({arguments})", {"module": module, "datetime": datetime})


@dataclass(frozen=True)
class Suspending:
    """A v1.2 async method that awaits an override of another one."""

    make: Callable[[ModuleType, Callable[[], Awaitable[Any]]], Callable[[], Coroutine[Any, Any, Any]]]
    """(module, body) -> makes the coroutine of a method that awaits `body()` inside the override."""
    override: str
    """Name of the overriding function, which stands in tracebacks."""
    is_result: Callable[[Any], bool]
    """Whether that is what the method returns."""


@dataclass(frozen=True)
class Service:
    """One v1.2 service."""

    name: str
    classes: tuple[Class, ...]
    functions: tuple[Method, ...]
    dataclasses: tuple[Dataclass, ...]
    self_calls: tuple[SelfCall, ...]
    suspending: Suspending | None
    sample: str
    """Source text of a value that every process finds the same; `module` is the module."""
    home: str = ""
    """The v1.2 module that has these names, if it is one of another name: it stays, and they are replaced inside."""

    @property
    def v1_2_name(self) -> str:
        return self.home or self.name

    @property
    def install(self) -> str:
        """The statement that lets the v1.2 names be ours."""
        return f"peercore.install({self.name!r})" if self.home else "peercore.install()"

    def module(self, implementation: str) -> ModuleType:
        return baseline(self.name) if implementation == BASELINE else native_module(self.name)


def native_module(name: str) -> ModuleType:
    return importlib.import_module(f"peercore.services.{name}")
