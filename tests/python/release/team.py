"""Members of the last release and of this one, each in a process of its own."""

import asyncio
import json
import os
import re
import sys
import time
from pathlib import Path
from subprocess import PIPE

from waiting import SAFETY_S, until

import peercore
from benchmarks import last_release

LAST = last_release.VERSION
NEW = peercore.__version__
MIXED = [(NEW, LAST), (LAST, NEW)]
_PROGRAM = Path(__file__).with_name("team_member.py")
_NOT_UNDERSTOOD = re.compile("invalid|unknown|malformed|damaged|no handler|version|Traceback", re.IGNORECASE)


class Member:
    """One run of `team_member.py`."""

    def __init__(self, process, log):
        self.process, self.log = process, log

    async def ask(self, expression):
        """Return the value that an expression has in the member's process."""
        self.process.stdin.write(f"{expression}\n".encode())
        line = await asyncio.wait_for(self.process.stdout.readline(), SAFETY_S)
        assert line, self.log.read_text()
        return json.loads(line)

    async def until(self, expression, expected=True):
        give_up = time.monotonic() + SAFETY_S
        while (value := await self.ask(expression)) != expected:
            assert time.monotonic() < give_up, f"{expression} is still {value}, and not {expected}"
            await asyncio.sleep(0.02)

    async def sees(self, *names):
        """Wait until the mesh has just these members, and all are alive."""
        await self.until("{name: each.status for name, each in mesh.members.items()}", dict.fromkeys(names, "alive"))

    async def invite(self, name=None, **terms):
        return await self.ask(f"mesh.invite({name!r}, **{terms})")

    async def stop(self):
        self.process.stdin.close()
        assert await asyncio.wait_for(self.process.wait(), SAFETY_S) == 0, self.log.read_text()


class Team:
    """Starts members and commands. All runs on one folder share a journal."""

    def __init__(self, root):
        self.root, self.processes = root, []

    async def start(self, release, folder, is_lasting=True, **options):
        options = {"folder": str(self.root / folder) if is_lasting else None, "name": folder, **options}
        log, journal = self.root / f"{folder}.{release}.log", self.root / f"{folder}.journal"
        with log.open("a") as errors:
            member = Member(await self._spawn(release, _PROGRAM, journal, json.dumps(options), stderr=errors), log)
        assert await member.ask("peercore.__version__") == release
        return member

    async def join(self, release, name, inviter, admin=False, **options):
        return await self.start(release, name, join=await inviter.invite(name, admin=admin), **options)

    async def command(self, release, folder, *words):
        """Return the output of `peercore mesh` on a folder."""
        process = await self._spawn(release, "-m", "peercore", "mesh", *words, "--home", self.root / folder)
        output, errors = await asyncio.wait_for(process.communicate(), SAFETY_S)
        assert process.returncode == 0, errors.decode()
        assert not _NOT_UNDERSTOOD.search(errors.decode())
        return output.decode().strip()

    async def refusal(self, release, ticket):
        """Return the error of a join that fails."""
        options = {"folder": None, "join": ticket}
        process = await self._spawn(release, _PROGRAM, os.devnull, json.dumps(options))
        errors = (await asyncio.wait_for(process.communicate(b"None\n"), SAFETY_S))[1]
        assert process.returncode
        return errors.decode().splitlines()[-1]

    def journal(self, folder):
        """Return the entries that the members on a folder have written completely."""
        lines = (self.root / f"{folder}.journal").read_text().split("\n")[:-1]
        return json.loads(f"[{','.join(lines)}]")

    def noted(self, folder, *prefix):
        """Return the numbers of a journal's entries that begin with `prefix`."""
        return [entry[-1] for entry in self.journal(folder) if tuple(entry[: len(prefix)]) == prefix]

    async def has_got(self, folder, kind, sender, numbers):
        """Wait for the last of `numbers`, and check that each has arrived once and in order."""
        await until(lambda: numbers[-1] in self.noted(folder, "got", kind, sender))
        assert self.noted(folder, "got", kind, sender) == numbers

    def complaints(self):
        """Return the logged lines that say that a member has not understood another."""
        lines = ((log.name, line) for log in self.root.glob("*.log") for line in log.read_text().splitlines())
        return [f"{name}: {line}" for name, line in lines if _NOT_UNDERSTOOD.search(line)]

    async def kill(self):
        for process in self.processes:
            if process.returncode is None:
                process.kill()
        await asyncio.wait_for(asyncio.gather(*(process.wait() for process in self.processes)), SAFETY_S)

    async def _spawn(self, release, *words, stderr=PIPE):
        environment = None if release == NEW else {**os.environ, "PYTHONPATH": str(last_release.FOLDER)}
        options = {"stdin": PIPE, "stdout": PIPE, "stderr": stderr, "env": environment, "limit": 2**24}
        self.processes.append(await asyncio.create_subprocess_exec(sys.executable, *words, **options))
        return self.processes[-1]
