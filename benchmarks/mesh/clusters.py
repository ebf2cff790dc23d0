"""Clusters of peercore and of serf, each in a network namespace of its own, and what their members report."""

from __future__ import annotations

import asyncio
import base64
import json
import os
import re
import signal
import sys
import time
from abc import ABC, abstractmethod
from asyncio.subprocess import PIPE, Process
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from tempfile import TemporaryDirectory

from benchmarks.namespaces import NEAR, pair
from peercore.base.waiting import is_set_within
from peercore.bench.child_environment import without_leak_check
from peercore.bench.rounds import ResultsDiffer

_TIMEOUT_S = 120.0
_STARTS_AT_ONCE = 4
_SERF_PORT, _SERF_RPC_PORT = 7946, 7373


class Cluster(ABC):
    """Processes named m0, m1 and so on, which end with `stack`. Raises NoNamespaces."""

    _EVENT: re.Pattern[str]
    """Matches a line that calls the member `number` alive or dead. Only the first has the group `alive`."""

    def __init__(self, stack: AsyncExitStack) -> None:
        self._stack = stack
        self._host, _ = stack.enter_context(pair())
        self._folder = stack.enter_context(TemporaryDirectory())
        self._processes: list[Process] = []
        self._living: list[set[int]] = []  # as each member sees it
        self._deaths = 0
        self._changed = asyncio.Event()
        stack.push_async_callback(self._kill_all)

    async def start(self, size: int) -> None:
        """Start the first member, then a few at a time, and wait until each lists all."""
        for number in range(size):
            await self._start_member(number)
            self._living.append(set())
            self._stack.callback(asyncio.create_task(self._follow(number)).cancel)
            if number % _STARTS_AT_ONCE == 0:
                await self._until(lambda: 0 in self._living[-1], "a member has not joined")
        await self._until_whole()

    async def seconds_until_dead(self, victim: int, sent: signal.Signals) -> float:
        """Send a member a signal, and return the time until all others have called it dead."""
        await self._until_whole()
        others, begun = self._living[:victim] + self._living[victim + 1 :], time.monotonic()
        self._processes[victim].send_signal(sent)
        await self._until(lambda: not any(victim in each for each in others), f"m{victim} is not dead everywhere")
        return time.monotonic() - begun

    async def dies_of_pause(self, victim: int, seconds: float) -> bool:
        """Stop a member for a time. Return whether any member is called dead, until twice as long after that."""
        await self._until_whole()
        before = self._deaths
        self._processes[victim].send_signal(signal.SIGSTOP)
        await asyncio.sleep(seconds)
        self._processes[victim].send_signal(signal.SIGCONT)
        await asyncio.sleep(2 * seconds)
        return self._deaths > before

    async def idle_rate(self, seconds: float) -> float:
        """Return the bytes that a member sends in a second, as a mean over all."""
        await self._until_whole()
        deaths, before, begun = self._deaths, self._bytes_sent(), time.monotonic()
        await asyncio.sleep(seconds)
        if self._deaths > deaths:
            raise ResultsDiffer(f"{type(self).__name__}: an idle member was called dead")
        return (self._bytes_sent() - before) / (time.monotonic() - begun) / len(self._processes)

    def _bytes_sent(self) -> int:
        """All packets within a namespace pass its loopback device, which counts them from the IP header on."""
        (device,) = json.loads(self._host.run("ip -json -statistics link show lo"))
        return int(device["stats64"]["tx"]["bytes"])

    @abstractmethod
    async def _start_member(self, number: int) -> None: ...

    async def _spawn(self, *words: str) -> Process:
        command = self._host.command(*words)
        process = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, env=without_leak_check())
        self._processes.append(process)
        return process

    async def _kill_all(self) -> None:
        """Kill them at once, so that the rest do not work through each death."""
        for process in self._processes:
            with suppress(ProcessLookupError):
                process.kill()
        for process in self._processes:
            await process.wait()

    async def _follow(self, number: int) -> None:
        while line := await _next_line(self._processes[number]):
            if event := self._EVENT.search(line):
                if event["alive"]:
                    self._living[number].add(int(event["number"]))
                else:
                    self._living[number].discard(int(event["number"]))
                    self._deaths += 1
                self._changed.set()

    async def _until_whole(self) -> None:
        await self._until(lambda: all(len(each) == len(self._living) for each in self._living), "a list is incomplete")

    async def _until(self, condition: Callable[[], bool], failure: str) -> None:
        deadline = time.monotonic() + _TIMEOUT_S
        while not condition():
            self._changed.clear()
            if not await is_set_within(self._changed, deadline - time.monotonic()):
                raise ResultsDiffer(f"{type(self).__name__}: {failure} after {_TIMEOUT_S:g} s")


class MeshCluster(Cluster):
    """Each member is a `Mesh` with its defaults, but without shared memory."""

    _EVENT = re.compile(r"^(?:(?P<alive>alive)|dead) m(?P<number>\d+)")
    _ticket: tuple[str, ...] = ()

    async def _start_member(self, number: int) -> None:
        folder = f"{self._folder}/m{number}"
        process = await self._spawn(sys.executable, "-m", "benchmarks.mesh.member", folder, *self._ticket)
        self._ticket = self._ticket or (await _next_line(process),)


class SerfCluster(Cluster):
    """Each member is a serf agent with encryption and the LAN profile."""

    _EVENT = re.compile(r"serf: EventMember(?:(?P<alive>Join)|Failed): m(?P<number>\d+)")
    _KEY = base64.b64encode(os.urandom(32)).decode()

    async def _start_member(self, number: int) -> None:
        options = [f"-node=m{number}", "-profile=lan", f"-encrypt={self._KEY}", f"-bind={NEAR}:{_SERF_PORT + number}"]
        join = [f"-join={NEAR}:{_SERF_PORT}"] if number else []
        await self._spawn("serf", "agent", *options, f"-rpc-addr=127.0.0.1:{_SERF_RPC_PORT + number}", *join)


async def _next_line(process: Process) -> str:
    assert process.stdout is not None
    return (await process.stdout.readline()).decode()
