"""Ends runaway recursion among the agents of one node.

Between nodes, recursion ends when it runs out of slots. A local call needs no slot, and runs in a task of its own, so
Python's recursion limit does not apply either. Each local call that an agent makes therefore links to the call that
the agent serves, and the length of that chain is limited.

Only running calls count. Agents that start each other in the background and then return may do so forever.
"""

from __future__ import annotations

import asyncio
from contextvars import ContextVar
from typing import Any
from weakref import ref

from peercore.agents import rpc

MAX_LOCAL_DEPTH = 1000
_YIELD_EVERY = 10  # every tenth call in a chain yields to the event loop; see `NestedCall.enter`

_current: ContextVar[NestedCall | None] = ContextVar("peercore.agents.nested_call", default=None)


class NestedCall:
    """A call or session from an agent to an agent of the same node. Create it in the caller's context."""

    __slots__ = ("_depth", "_generation", "_parent", "_task")

    _task: ref[asyncio.Task[Any]]

    def __init__(self) -> None:
        parent = self._parent = _current.get()
        # Unlike the depth, it counts ended calls too.
        self._generation: int = parent._generation + 1 if parent else 1
        # An upper bound, since calls in the chain may have ended. It is corrected only when it exceeds the limit.
        self._depth: int = parent._depth + 1 if parent else 1

    def enter(self, task: asyncio.Task[Any]) -> bool:
        """Begin the call in the task that serves it. Raises Refused if it is too deep.

        Return whether the task must first yield to the event loop. A cancellation moves down the chain by one call in
        each iteration of the loop. A chain that grew just as fast would escape it without ever getting deeper.
        """
        if self._depth > MAX_LOCAL_DEPTH:
            self._unlink_ended_calls()
        if self._depth > MAX_LOCAL_DEPTH:
            raise rpc.Refused(
                rpc.INTERNAL_ERROR,
                f"calls between the agents of one node are nested more than {MAX_LOCAL_DEPTH} deep: "
                "check whether they call each other in a loop",
            )
        self._task = ref(task)
        _current.set(self)
        return self._generation % _YIELD_EVERY == 0

    def _unlink_ended_calls(self) -> None:
        """Remove the finished calls from the chain, and recompute the exact depth."""
        self._depth = 1
        call = self
        while parent := call._parent:
            task = parent._task()
            if task is None or task.done():
                call._parent = parent._parent
            else:
                self._depth += 1
                call = parent
