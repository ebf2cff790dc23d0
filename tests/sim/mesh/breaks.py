"""``python -m tests.sim.mesh.breaks [NAME …]`` shows that the simulator can fail.

It breaks one line in a copy of the package, and searches a few seeds for a run that fails there and passes without the
break. Exit code 1 if a break goes unnoticed.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import peercore
from tests.sim.mesh.plan import MANY_REPLICAS_SEED

PACKAGE = Path(peercore.__file__).parent
_SEEDS = range(1, 21)
_SEEDS_FOR_A_RARE_DRILL = range(1, 101)


class Break(NamedTuple):
    """A text that occurs once in a file, what replaces it, and the subject and faults with which that shows."""

    file: str
    old: str
    new: str
    only: tuple[str, ...]
    seeds: Iterable[int] = _SEEDS


BREAKS = {
    "occurrences-overlap": Break(
        "mesh/tasks/schedules/scheduler.py", "if previous is None:", "if True:", ("tasks", "kill")
    ),
    "allow-admits-everybody": Break("agents/access.py", "return bool(allowed)", "return True", ("calls",)),
    "a-lost-stream-just-ends": Break("agents/items.py", "    call.result()\n", "    return False\n", ("calls", "kill")),
    "items-keep-no-order": Break(
        "agents/items.py", "self._frames[sequence] = ", "self._frames[self._arrived + 1] = ", ("calls",)
    ),
    "a-call-that-may-have-run-is-repeated": Break(
        "agents/balancer.py", "except Refused as", "except Refused.__base__ as", ("calls", "kill")
    ),
    "a-new-link-leaves-the-deadline": Break(
        "agents/server.py",
        "caller.deadline.cancel()\n            if up:",
        "pass\n            if up:",
        ("calls", "reset"),
    ),
    "a-failure-at-a-stop-is-handled": Break(
        "node/gate.py", "if self._stage is Stage.OPEN or", "if not self.is_closed or", ("mail", "stop")
    ),
    "a-known-target-skips-where": Break("mesh/agents.py", "where is None and type(target)", "type(target)", ("calls",)),
    "a-stop-refuses-callbacks": Break(
        "agents/server.py", "depth > 0 and by_capability is not True", "False", ("calls", "stop")
    ),
    "calls-carry-no-depth": Break("agents/server.py", "depth = read_depth(stated)", "depth = 0", ("calls",)),
    "a-stop-waits-for-no-handler": Break(
        "mesh/shutdown.py", "await self.gate.finish(kinds, deadline)", "pass", ("calls", "stop")
    ),
    "handlers-begin-during-the-start": Break(
        "node/gate.py", "while self.is_starting:", "while False:", ("mail", "stop")
    ),
    "a-changed-record-is-not-newer": Break(
        "members/driver.py", "self._version += 1", "self._version = 1", ("members", "stop")
    ),
    "removals-do-not-spread": Break("mesh/roster_sync.py", "[0][:_BATCH])\n", "[0][:0])\n", ("members", "stop")),
    "removals-wait-for-a-tick": Break(
        "mesh/roster_sync.py", "if is_removal and self.running:", "if False:", ("members", "stop")
    ),
    "removals-are-not-saved": Break(
        "mesh/roster_sync.py", "await self._folder.add_statements(new)", "pass", ("members", "stop")
    ),
    "removed-members-keep-their-links": Break(
        "mesh/guard.py", "self.node.remove_peer(peer_id)", "pass", ("members", "stop")
    ),
    "tickets-have-one-use-more": Break(
        "mesh/uses.py", ">= (invitation.uses or 0)", "> (invitation.uses or 0)", ("members", "stop")
    ),
    "a-wish-gets-a-guarded-name": Break("mesh/door.py", "guarded | held", "held", ("members", "stop")),
    "a-name-is-not-removed-between-runs": Break(
        "mesh/participant.py", "tickets_of_runs(name) if revoke", "tickets_of_runs(name) if False", ("members", "stop")
    ),
    "a-survey-is-ignored": Break("mesh/participant.py", "return known + await", "return await", ("members", "stop")),
    "coupling-is-not-saved": Break("mesh/coupling.py", "[1, clock.wall(), values]", "[]", ("members", "stop")),
    "mail-never-uses-a-hub": Break("mesh/mail/route.py", "if hub != self._receiver]", "if False]", ("mail",)),
    "a-kill-loses-the-marks-of-mail": Break(
        "mesh/mail/journal.py", "if version == _VERSION:", "if False:", ("mail", "stop")
    ),
    "mail-is-handled-again": Break("mesh/mail/store.py", "self._guard.has_seen(sender, serial)", "False", ("mail",)),
    "marks-of-mail-are-not-synced": Break(
        "mesh/mail/mail.py", "await self._store.maintain()", "pass", ("mail", "stop")
    ),
    "newest-mail-goes-first": Break(
        "mesh/mail/order.py", "self._backlog.waiting_from(lane)", "[*self._backlog.waiting_from(lane)][::-1]", ("mail",)
    ),
    "stored-mail-is-not-found": Break("mesh/mail/mail.py", "for entry in entries:", "for entry in ():", ("mail",)),
    "deadly-mail-returns-for-ever": Break(
        "mesh/mail/crashes.py", "self._follows_crash = was_in_use", "pass", ("mail",)
    ),
    "failed-mail-is-not-kept": Break(
        "mesh/mail/dead_letters.py", "await self._transact(insert)", "self.usage, True", ("mail",)
    ),
    "failed-mail-is-not-retried": Break("mesh/mail/retries.py", "> policy.retries", "> 0", ("mail",)),
    "skipped-mail-blocks-the-quota": Break(
        "mesh/mail/route.py", "await self._offer_past_skipped(*letters[0])", "False", ("mail",)
    ),
    "catch-up-waits-for-no-mail": Break("mesh/wake/sleeper.py", "through is None", "True", ("mail",)),
    "groups-keep-no-copies": Break(
        "groups/copies.py", "if len(self.members) <= (header.author in self.members):", "if True:", ("groups", "kill")
    ),
    "groups-forget-an-absent-recipient": Break(
        "groups/store.py", "min(saved.cursors.values()", "max(saved.cursors.values()", ("groups", "stop")
    ),
    "groups-forget-their-positions": Break(
        "groups/handling.py", "if self._store is not None:", "if False:", ("groups", "kill", "stop")
    ),
    "a-failed-group-message-is-handled": Break(
        "groups/protocol.py", "if isinstance(advice, DoNotRetry):", "if True:", ("groups",)
    ),
    "groups-reverse-a-batch": Break(
        "groups/handling.py", " in messages:\n", " in messages[::-1]:\n", ("groups", "cut")
    ),
    "a-refused-group-message-is-kept": Break(
        "groups/saving.py",
        "discard()\n                    self._fail_next",
        "close_batch()\n                    self._fail_next",
        ("groups", "stop"),
    ),
    "copies-reach-later-members": Break(
        "groups/copies.py", "if not records.epoch_excludes(epoch, peer):", "if True:", ("groups", "kill")
    ),
    "a-failure-ends-a-topics-batch": Break(
        "topics/subscription.py", "self._owner.on_failure(", "return self._owner.on_failure(", ("topics",)
    ),
    "topics-repair-nothing": Break(
        "topics/broadcast.py", "if entry.batch.first >= fields[1]:", "if False:", ("topics", "cut")
    ),
    "a-stop-hands-no-retained-messages-over": Break(
        "topics/topics.py", "await self._hand_over_retained()", "pass", ("topics", "stop"), _SEEDS_FOR_A_RARE_DRILL
    ),
    "older-retained-messages-win": Break(
        "topics/retained.py", ".signature) > (last", ".signature) < (last", ("topics",)
    ),
    "private-spaces-are-open-to-all": Break(
        "mesh/spaces/definition.py", "self.members is None or name in self.members", "True", ("spaces",)
    ),
    "sync-does-nothing": Break(
        "mesh/spaces/space.py", "self._spaces.names_of(await self._replica.sync())", "[]", ("spaces",)
    ),
    "spaces-compare-no-digests": Break("mesh/spaces/exchange.py", "if own != other:", "if False:", ("spaces",)),
    "news-floods-every-link": Break("mesh/spaces/overlay.py", "(parents[:1], NEWS)", "(parents, NEWS)", ("spaces",)),
    "a-parent-ignores-its-children": Break("mesh/spaces/overlay.py", "] = wish", "] = DIGESTS", ("spaces",)),
    "last-writes-are-not-handed-over": Break(
        "mesh/spaces/replicas.py",
        "await asyncio.gather(*(each.run() for each in needed))",
        "pass",
        ("spaces",),
        [MANY_REPLICAS_SEED],
    ),
    "a-failed-save-is-forgotten": Break(
        "mesh/spaces/state/storage.py", "(self._unsaved | self._store", "({} | self._store", ("spaces", "kill")
    ),
    "an-acknowledged-event-comes-again": Break(
        "mesh/spaces/event_reader.py", "place_of(each) > after)", "place_of(each) >= after)", ("spaces",)
    ),
    "consumers-forget-their-place": Break("mesh/spaces/event_reader.py", "AND acked < ?3", "AND 0", ("spaces",)),
    "every-job-runs-twice": Break(
        "mesh/tasks/submitter.py", 'elif status == "done" or', 'elif (status == "done" and key[2] > 1) or', ("tasks",)
    ),
    "priorities-are-reversed": Break(
        "mesh/tasks/job_state.py", "return self.spec.priority,", "return 9 - self.spec.priority,", ("tasks",)
    ),
    "retries-return-to-their-worker": Break("mesh/tasks/retries.py", "_AVOID_S = 30.0", "_AVOID_S = 0.0", ("tasks",)),
    "postponed-jobs-do-not-wait": Break("mesh/tasks/submitter.py", "job.postpone(advice)", "pass", ("tasks",)),
    "a-failed-hook-is-dropped": Break(
        "mesh/tasks/hooks.py", 'if advice == "never" or is_passed_on:', "if True:", ("tasks",)
    ),
    "only-one-worker-is-asked": Break("mesh/tasks/search.py", "_GROWTH = 4", "_GROWTH = 1", ("tasks",)),
    "equal-needs-count-once": Break("mesh/tasks/room.py", "need * count", "need", ("tasks",)),
    "a-waiting-attempt-isolates": Break("mesh/tasks/job_waits.py", "  on_job_wait()", "  pass", ("tasks", "kill")),
    "after-is-ignored": Break("mesh/tasks/tasks.py", "if after != ():", "if False:", ("tasks",)),
    "an-heir-keeps-its-jobs": Break("mesh/tasks/orphaned_jobs.py", "_GIVE_UP_S = 10.0", "_GIVE_UP_S = 1e9", ("tasks",)),
    "an-heir-takes-what-it-cannot-place": Break("mesh/tasks/orphaned_jobs.py", " if lane in admitted", "", ("tasks",)),
    "a-job-to-repeat-is-final": Break(
        "mesh/tasks/recovery.py", "if not _is_to_repeat(record):", "if True:", ("tasks",)
    ),
    "stored-jobs-are-not-resumed": Break(
        "mesh/tasks/recovery.py", "self._adopted[job] = job.number", "pass", ("tasks",)
    ),
    "jobs-stay-with-a-lost-worker": Break(
        "mesh/tasks/dispatcher.py", "self._submitter.running_at(peer_id):", "():", ("tasks", "kill")
    ),
    "keys-are-ignored": Break("mesh/tasks/tasks.py", "if key is not None:", "if False:", ("tasks",)),
    "the-newest-job-gets-the-key": Break(
        "mesh/tasks/store/key_table.py", "true, number, id", "true, -number, id", ("tasks",)
    ),
    "a-key-does-not-wait-for-cancelled-code": Break(
        "mesh/tasks/keys.py", "EXIT_WAIT_S = 5.0", "EXIT_WAIT_S = 0.0", ("tasks",)
    ),
    "a-cursor-repeats-its-item": Break("mesh/tasks/output/events.py", ", int(index)", ", int(index) - 1", ("tasks",)),
    "output-ends-with-its-job": Break("mesh/tasks/output/reader.py", " and self._is_complete(job):", ":", ("tasks",)),
    "lost-output-is-skipped": Break("mesh/tasks/output/reader.py", "if not has_items:", "if True:", ("tasks",)),
    "commits-are-not-synced": Break("base/database.py", "synchronous = FULL", "synchronous = OFF", ("spaces", "power")),
}


def search(name: str) -> tuple[bool, str]:
    """Return whether a break was noticed, and the details."""
    each = BREAKS[name]
    with tempfile.TemporaryDirectory(prefix="break-") as folder:
        path = shutil.copytree(PACKAGE, Path(folder, "peercore")) / each.file
        path.write_text(path.read_text().replace(each.old, each.new))
        failure = _first_failure(Path(folder), each.seeds, each.only)
    if not failure:
        return False, "NOT NOTICED"
    if control := _first_failure(PACKAGE.parent, [int(failure["seed"])], each.only):
        return False, f"SEED {control['seed']} FAILS WITHOUT THE BREAK: {control['problem']:.120}"
    return True, f"noticed with seed {failure['seed']}: {failure['problem']:.120}"


def _first_failure(sources: Path, seeds: Iterable[int], only: tuple[str, ...]) -> re.Match[str] | None:
    command = [sys.executable, "-m", __package__, *map(str, seeds), "--jobs", "1", "--fail-fast", "--only", *only]
    environment = os.environ | {"PYTHONPATH": str(sources)}
    report = subprocess.run(command, env=environment, stdout=subprocess.PIPE, text=True, check=False).stdout
    return re.search(r"(?ms)^  at [\d.]+, (?P<problem>.*?)$.*^Failed seeds: (?P<seed>\d+)", report)


def main() -> int:
    """Search for each break."""
    parser = argparse.ArgumentParser(description="Shows that the simulator notices deliberate breaks.")
    parser.add_argument("names", nargs="*", default=list(BREAKS), metavar="NAME", help=", ".join(BREAKS))
    options = parser.parse_args()
    missed = 0
    with ThreadPoolExecutor(os.cpu_count()) as threads:
        for name, (is_noticed, details) in zip(options.names, threads.map(search, options.names), strict=True):
            print(f"{name}: {details}", flush=True)
            missed += not is_noticed
    return bool(missed)


if __name__ == "__main__":
    sys.exit(main())
