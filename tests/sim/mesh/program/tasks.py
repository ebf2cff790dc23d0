"""Workers, and the jobs that members submit to them."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Any
from uuid import UUID

from tests.sim.mesh.judge.faults import KILL, STOP
from tests.sim.mesh.judge.jobs import (
    DEATHS_UNTIL_ALONE,
    EXITS,
    GIVES_UP,
    KILLS,
    MAX_DEATHS,
    MAX_FIELDS,
    MAX_OUTPUT,
    MAX_RESULT,
    OVERFLOWS,
    POSTPONES,
    RAISES,
    RETURNS_JUNK,
    Job,
    Service,
)
from tests.sim.mesh.judge.judge import is_own_doing
from tests.sim.mesh.judge.records import Operation, Script, now
from tests.sim.mesh.judge.tasks import TaskRules
from tests.sim.mesh.program import task_classes
from tests.sim.mesh.program.app import App, Step
from tests.sim.mesh.program.drills import cast
from tests.sim.mesh.program.job_client import JobClient
from tests.sim.mesh.program.job_drills import JobDrills, jobs_in_each_state
from tests.sim.mesh.program.job_reader import JobReader
from tests.sim.mesh.program.job_server import URL, JobServer
from tests.sim.mesh.program.schedule_drill import run_a_schedule
from tests.sim.mesh.program.subject import Subject, Work, fault
from tests.sim.mesh.program.task_classes import CLASSES, Errand, OutdatedBill

if TYPE_CHECKING:
    from tests.sim.mesh.program.host import Host
    from tests.sim.mesh.program.program import Program

_KINDS = "Chore", "Errand", "Bill"
_MISHAPS = {RAISES: 26, GIVES_UP: 4, EXITS: 1, OVERFLOWS: 1, RETURNS_JUNK: 1}
_DEFAULTS = {"concurrency": 1, "grace": 30}
_LOOK_S = 0.5
_KEY_LIFETIME_S = 15
"""New jobs get new keys this often, since a job without a worker blocks its key for good."""


class Tasks(Subject):
    """Most hosts serve most classes. broken: the lives on which every attempt fails."""

    name, make_rules = "tasks", TaskRules
    moments = "job stored", "task begins", "task ends", "hook begins", "job ended", "item read"
    rules: TaskRules

    def __init__(self, program: Program) -> None:
        super().__init__(program)
        task_classes.install()
        self.jobs, self._client, self._server = self.rules.jobs, JobClient(self.rules), JobServer(self.rules.jobs)
        self._reader = JobReader(self.rules.output, self._client)
        self.broken: set[App] = set()
        self._disposable: set[Job] = set()  # a cancellation or a repetition would hide what the others show
        self._share = self.dice.choice((0, 0.9))

    def options(self, app: App) -> dict[str, Any]:
        if app.number == 0 and app.dice.random() < self._share:
            self.jobs.sharing.add(app.host)
            if app.dice.random() < 0.25:
                self.jobs.unaware.add(app.host)
        return {"tasks_url": URL} if app.host in self.jobs.sharing else {}

    def before_start(self, app: App) -> None:
        if app.dice.random() < 0.1:
            self.broken.add(app)
        dice = self.program.world.dice(f"classes of {app.host}")  # the same in each life
        for kind in _KINDS if dice.random() < 0.9 else ():
            if dice.random() < 0.85:
                self._serve(app, kind)

    async def after_start(self, app: App) -> None:
        ended = sorted((job for job in self._readable(app) if job.outcomes), key=lambda job: job.final_at)
        for job in ended[-3:]:
            app.spawn(self._client.follow(Step(app), job))
        await self._follow_the_rest(app)

    async def prepare(self) -> None:
        self.program.spawn(self._watch_deadlines())

    async def drill(self) -> None:
        everyone = cast(self)
        apps = [app for app in everyone if app.host in self.jobs.sharing]
        await run_a_schedule(apps or everyone[:1])
        if len(apps) > 1:
            await JobDrills(self.jobs, self._client, self._server).run(apps)
        loners = [app for app in cast(self) if app.host.folder and app.host not in self.jobs.sharing]
        if workers := [app for app in loners if (app, "Chore") in self.jobs.services]:
            await self._crash_under_a_parent(workers[0])

    async def _crash_under_a_parent(self, app: App) -> None:
        """Let a job kill its submitter three times while another waits for it there. Both then need a worker alone."""
        child, parent = [Job(Step(app), "Chore", Script(1.0), where=[app.name], priority=each) for each in (1, 0)]
        child.mesh_id, child.mishaps = f"job {child.id}", [KILLS] * DEATHS_UNTIL_ALONE
        parent.child = child
        await self.program.run_on(app, self._client.submit_all([child, parent]))
        await self.program.until(lambda: child.outcomes and parent.outcomes, f"{parent} and its child have ended")

    async def occupy(self, _: Step, app: App, script: Script) -> None:
        async def end_a_job() -> None:
            job = Job(step := Step(app), "Chore", Script(), delay=60)
            job.hook = script
            if handle := await self._client.submit(job):
                await self._client.cancel(step, job, handle)

        app.spawn(end_a_job())

    async def before_rest(self) -> None:
        self.rules.listings.clear()
        for app in self.program.present():
            if app.is_running:
                await self.program.run_on(app, self._follow_the_rest(app))

    async def _watch_deadlines(self) -> None:
        while True:
            await asyncio.sleep(_LOOK_S)
            self.program.judge.take(self.rules.deadlines.look())
            self.rules.listings.refresh()

    async def _follow_the_rest(self, app: App) -> None:
        """Wait for the unfinished jobs for which nobody else does."""
        followed = {each.job for each in self.jobs.waits if each.app.is_running and each.app.removed_at == math.inf}
        for job in self._readable(app):
            if not job.outcomes and job not in followed:
                await self._client.follow(Step(app), job)

    def _serve(self, app: App, kind: str, slots: int = 0) -> None:
        """An "Errand" has one slot, and a "Bill" may have an `allow` or be outdated."""
        if not self.jobs.knows(app, kind):
            return
        dice, allow = app.dice, None
        service = Service(1 if kind == "Errand" else slots or dice.choice((2, 4, 8)), dice.choice((0, 1, 3, 30)))
        if kind == "Bill" and dice.random() < 0.5:
            chosen = {each.name: each.peer_id for each in self.program.latest.values() if dice.random() < 0.6}
            allow = dice.choice((list(chosen), list(chosen.values()), chosen.__contains__))
            service.allowed = list(chosen) if callable(allow) else allow
        service.is_outdated = kind == "Bill" and dice.random() < 0.2
        options = {name: value for name in _DEFAULTS if (value := getattr(service, name)) != _DEFAULTS[name]}
        app.mesh.tasks.serve(OutdatedBill if service.is_outdated else CLASSES[kind], allow=allow, **options)
        self.jobs.services[app, kind] = service

    def _draw(self, step: Step) -> Job:
        dice = step.dice
        kind = dice.choice([each for each in ("Chore", *_KINDS) if self.jobs.knows(step.app, each)])
        choices = {
            "priority": (0.3, dice.randrange(10)),
            "retries": (0.4, dice.choice((1, 1, 2, 4))),
            "timeout": (0.2 * (kind != "Bill"), dice.choice((0.05, 1.0, 4.0))),
            "delay": (0.15, dice.choice((0.5, 3, 12))),
            "needs": (0.2, {"gpu": min(dice.choice((1, 2)), max(each.gpus for each in self.program.plan.seats))}),
            "where": (0.25, [step.peer().name, step.peer().name]),
        }
        options = {name: value for name, (chance, value) in choices.items() if dice.random() < chance}
        job = Job(step, kind, Script.draw(step, 12.0 if kind == "Chore" else 2.0), **options)
        job.mesh_id = f"job {job.id}" if dice.random() < 0.5 else None
        job.length, job.result_length = step.length(300_000), step.length(100_000)
        job.hook = Script.draw(step) if dice.random() < 0.5 else Script()
        failures = dice.choice((0, 0, 1, job.retries, job.retries + 1)) if job.retries else job.script.raises
        job.mishaps = dice.choices([*_MISHAPS], [*_MISHAPS.values()], k=failures)
        if dice.random() < 0.6:
            self._disposable.add(job)
        self._draw_delays(job)
        self._draw_output(job)
        return job

    def _draw_delays(self, job: Job) -> None:
        dice = self.program.world.dice(f"delays of {job.id}")
        if job.retries and dice.random() < 0.5:
            job.options["retry_delay"] = dice.choice((0, 1, 4)) / job.retries
        job.postponement_s = dice.choice((0, 1, 6))
        if dice.random() < 0.2:
            for _ in range(dice.choice((1, 2))):
                job.mishaps.insert(dice.randint(0, len(job.mishaps)), POSTPONES)
        if dice.random() < 0.2:
            job.hook_postponements = dice.choice((1, 2))
        job.hook_retries = dice.choice((0, 1, 2, 3))

    def _draw_output(self, job: Job) -> None:
        """A few jobs emit more than a worker keeps, and than it sends to a reader at once."""
        dice = self.program.world.dice(f"output of {job.id}")
        job.items = dice.choice((0, 1, 4, 10))
        job.item_length = MAX_OUTPUT // 8 if dice.random() < 0.04 else 10

    def _draw_turn(self, step: Step, key: str) -> Job:
        """Return a job of a conversation. It is short and can run on most workers, so that its key moves on."""
        job = self._draw(step)
        job.options = {name: each for name, each in job.options.items() if name not in ("where", "needs")}
        job.options["key"] = key
        job.script.seconds = min(job.script.seconds, 2.0)
        job.cleanup_s = step.dice.choice((0, 0.6))
        return job

    def _draw_key(self, step: Step) -> str:
        return f"chat {int(now() / _KEY_LIFETIME_S)}/{step.dice.randrange(3)}"

    def _start_reading(self, step: Step, job: Job) -> None:
        """Let any life that shares a job's store read its output."""
        apps = [app for app in self.program.present() if self.jobs.can_read(app, job) and not app.loop.is_frozen]
        app = step.dice.choice(apps or [step.app])
        app.spawn(self._reader.read(app, job))

    def _readable(self, app: App) -> list[Job]:
        return [job for job in self.jobs if job.stored_at < math.inf and self.jobs.can_read(app, job)]

    def _pick(self, step: Step, is_wanted: Callable[[Job], object]) -> Job | None:
        """Return one of the latest such jobs in a life's store."""
        return step.dice.choice([*filter(is_wanted, self._readable(step.app))][-10:] or [None])

    def _worker_of(self, step: Step, kind: str) -> App:
        return step.dice.choice(
            [app for app in self.program.present() if (app, kind) in self.jobs.services] or [step.app]
        )

    def _sharing(self) -> list[Host]:
        return [host for host in self.program.team() if host in self.jobs.sharing]

    # -- everyday work

    @Work(1.5, chance=1, nests=True, lasts=True)
    async def submit(self, step: Step) -> None:
        await self._client.submit(self._draw(step))

    @Work(0.4, chance=0.9, lasts=True)
    async def chain(self, step: Step) -> None:
        after = await self._client.submit_all([self._draw(step) for _ in range(step.dice.randrange(3))])
        if (job := self._pick(step, lambda job: not job.repeats)) and (handle := await self._client.get(step, job)):
            after[job] = handle
        await self._client.submit(self._draw(step), after)

    @Work(0.4, chance=0.9, lasts=True)
    async def converse(self, step: Step) -> None:
        """Submit jobs with one key in quick succession, and read their output."""
        key = self._draw_key(step)
        jobs = [self._draw_turn(step, key) for _ in range(step.dice.randint(1, 3))]
        for job in await self._client.submit_all(jobs):
            self._start_reading(step, job)

    @Work(0.6, chance=0.9)
    async def read_output(self, step: Step) -> None:
        """Read from the beginning, or from a cursor that any life has got, however stale it is."""
        if job := self._pick(step, lambda job: job.items):
            cursors = [each.received for each in self.rules.output.readings if each.job is job]
            step.app.spawn(self._reader.read(step.app, job, list(step.dice.choice([[], *cursors]))))

    @Work(1, chance=1, nests=True)
    async def look_up(self, step: Step) -> None:
        if job := self._pick(step, lambda job: job.outcomes or step.dice.random() < 0.3):
            await self._client.follow(step, job)

    @Work(2, chance=1, nests=True)
    async def count(self, step: Step) -> None:
        stats, own = step.mesh.tasks.get_stats(), [job for job in self.jobs if job.app is step.app]
        is_working = stats["working"] >= len(self.jobs.working(step.app))
        step.app.check("job-stats", is_working and stats["submitted"] >= sum(job.has_succeeded for job in own), stats)

    @Work(0.4, chance=0.8)
    async def cancel(self, step: Step) -> None:
        job = self._pick(step, lambda job: job in self._disposable and (not job.outcomes or step.dice.random() < 0.05))
        if job and (handle := await self._client.get(step, job)):
            await self._client.cancel(step, job, handle)

    @Work(0.4, chance=0.8)
    async def repeat(self, step: Step) -> None:
        inputs = {each for job in self.jobs for each in job.after}
        job = self._pick(step, lambda job: job in self._disposable and job not in inputs)
        if job and self.jobs.knows(step.app, job.kind) and (handle := await self._client.get(step, job)):
            await self._client.repeat(step, job, handle)

    @Work(0.4, chance=0.8, nests=True)
    async def submit_again(self, step: Step) -> None:
        """Use an id again, above all one whose `submit` has failed."""
        simple = [job for job in self.jobs if job.kind == "Chore" and not (job.after or job.where or job.delay)]
        if jobs := [job for job in simple if job.mesh_id and job.outcome and self.jobs.can_read(step.app, job)]:
            unsure = [job for job in jobs if job.stored_at == math.inf and job.app.peer_id == step.app.peer_id]
            if jobs := unsure or [job for job in jobs if job.has_succeeded][-10:]:
                await self._client.submit_again(step, step.dice.choice(jobs))

    @Work(0.3)
    async def serve(self, step: Step) -> None:
        self._serve(step.app, step.dice.choice(_KINDS))

    @Work(0.3, chance=0.8, times=4)
    async def map(self, step: Step) -> None:
        dice, kind = step.dice, step.dice.choice(("Chore", "Chore", "Errand"))
        self._serve(step.app, kind)
        # A map that ends early leaves slow jobs behind.
        seconds, end = [dice.random() ** 3 for _ in range(4)], dice.choice(("complete", "failed", "left"))
        jobs = [
            Job(step, kind, Script(each), retries=1, retry_delay=0.5)
            for each in seconds + [0 if end == "complete" else 10] * 2
        ]
        jobs[3].mishaps = [RAISES] * (2 if end == "failed" else 1)
        await self._client.map(step, jobs, dice.choice((2, 3, 256)), leaves_after=4 if end == "left" else 99)

    # -- what chance would rarely bring about

    @Work(0.5, chance=0.8, times=3)
    async def queue_up(self, step: Step) -> None:
        """Let jobs of all priorities wait for one slot. They differ in `where`, and so wait in two lanes."""
        dice, worker = step.dice, self._worker_of(step, "Errand")
        queue = [Job(step, "Errand", Script(2.0), priority=0, where=[worker.name])]
        for priority in dice.sample(range(1, 10), 6):
            where = [dice.choice((worker.name, worker.peer_id))]
            queue.append(Job(step, "Errand", Script(0.02), priority=priority, where=where))
        self.rules.queues.append(queue)
        await self._client.submit(queue[0])
        await asyncio.sleep(0.4)  # so that the first takes the slot even if priorities do not work
        await self._client.submit_all(queue[1:])

    @Work(0.4, chance=0.8, times=3)
    async def stop_and_send_again(self, step: Step) -> None:
        """Cancel a queued job and then the running one of a key, and repeat that one while others still wait."""
        key = f"chat {len(self.program.operations)}"
        jobs = [Job(step, "Chore", Script(seconds), key=key) for seconds in (2, 0, 4, 0)]
        running, queued, *_ = jobs
        running.items, running.cleanup_s = 10, 0.6
        handles = await self._client.submit_all(jobs)
        if len(handles) == len(jobs):
            self._start_reading(step, running)
            cancel, repeat = self._client.cancel, self._client.repeat
            for request, job in ((cancel, queued), (cancel, running), (repeat, running)):
                await asyncio.sleep(step.dice.random())
                if step.app.is_running:
                    await request(step, job, handles[job])
            self._start_reading(step, running)

    @Work(0.4, times=2)
    async def fill_a_worker(self, step: Step) -> None:
        options = {"where": [self._worker_of(step, "Chore").name], "needs": {"gpu": 0}}
        await self._client.submit_all([Job(step, "Chore", Script(5.0), **options) for _ in range(9)])

    @Work(0.8, chance=0.9, times=1)
    async def use_all_gpus(self, step: Step) -> None:
        """The worker has more slots than GPUs, and the jobs come one by one."""
        worker = max(self.program.present() or [step.app], key=lambda app: app.host.seat.gpus)
        if worker.host.seat.gpus and worker.is_running and not worker.loop.is_frozen:
            with worker.loop.entered():
                self._serve(worker, "Chore", slots=8)
            for _ in range(worker.host.seat.gpus + 2):
                await self._client.submit(Job(step, "Chore", Script(2.0), where=[worker.name], needs={"gpu": 1}))
                await asyncio.sleep(0.2)

    @Work(0.1, chance=0.12, times=1)
    async def burst(self, step: Step) -> None:
        """Submit more jobs at once than one transaction takes."""
        await self._client.submit_all([Job(step, "Chore", Script()) for _ in range(270)])

    @Work(0.2, chance=0.5, times=1)
    async def reach_the_limits(self, step: Step) -> None:
        """Four of the largest results are too much for one job's inputs, and for one worker to hold."""
        where = [self._worker_of(step, "Chore").name]
        jobs = [Job(step, "Chore", Script(), where=where) for _ in range(4)]
        jobs[0].length, jobs[0].mesh_id = MAX_FIELDS - 100, jobs[0].id.ljust(200, "x")
        for job in jobs:
            job.result_length = MAX_RESULT - 100
        stored = [*(await self._client.submit_all(jobs)).items()]
        for count in (3, 4):
            await self._client.submit(Job(step, "Chore", Script(), where=where), dict(stored[:count]))
        for text, job_id in (("x" * MAX_FIELDS, None), (UUID(int=1), None), ("", "x" * 201), ("", "\n")):
            with (refused := Operation(step, "invalid job")).attempt():
                await step.mesh.tasks.submit(Errand({"text": text}, False), id=job_id)
            step.app.check(
                "job-limits", isinstance(refused.error, TypeError | ValueError) or is_own_doing(refused), job_id
            )

    @Work(0.5, chance=0.5, times=1)
    async def serve_late(self, step: Step) -> None:
        await self._client.submit(Job(step, "Novelty", Script()))
        await asyncio.sleep(36)
        if (worker := self._worker_of(step, "Chore")).is_running and not worker.loop.is_frozen:
            with worker.loop.entered():
                self._serve(worker, "Novelty")

    @Work(0.2, chance=0.5, times=1)
    async def kill_workers(self, step: Step) -> None:
        """Submit a job that kills its workers, and one that runs beside it, or waits for it on their submitter."""
        where = [self._worker_of(step, "Chore").name for _ in range(step.dice.choice((1, 1, 3)))]
        deadly, other = [Job(step, "Chore", Script(seconds), where=where) for seconds in (1, 2)]
        deadly.mishaps = [KILLS] * (MAX_DEATHS + 2)
        if self.program.world.dice(f"parent of {deadly.id}").random() < 0.5:
            deadly.mesh_id = f"job {deadly.id}"
            deadly.options["where"] = other.options["where"] = [step.app.name]
            other.options["priority"] = 0  # so that it is the first to have the worker to itself
            other.child = deadly
        await self._client.submit_all([deadly, other])

    @Work(0.1, chance=0.3, times=1)
    async def kill_the_submitter(self, step: Step) -> None:
        job = Job(step, "Chore", Script())
        job.hook, job.hook_kills = Script(0.5), True
        await self._client.submit(job)

    @Work(0.3, chance=0.8, times=3)
    async def meet_a_fault(self, step: Step) -> None:
        if self.program.plan.faults and step.app.is_running:
            await self._client.submit_all(jobs_in_each_state(step, delay=6))
            step.app.check_alive()
            step.app.host.take_down(
                step.dice.choice((STOP, KILL)), step.dice.random() ** 2, step.dice.choice((0, 6, 6))
            )

    @Work(0.5, chance=0.7, times=1)
    async def lose_a_worker(self, step: Step) -> None:
        """Kill one of the two workers of some jobs, and keep it away until the other should have them."""
        workers = [
            app for app in self.program.present() if (app, "Chore") in self.jobs.services and app is not step.app
        ]
        if workers and self.program.plan.faults:
            worker = step.dice.choice(workers)
            self._serve(step.app, "Chore")
            worker.host.take_down(KILL, after_s=1, seconds=12)
            where = [worker.name, step.app.name]
            await self._client.submit_all([Job(step, "Chore", Script(2.0), where=where) for _ in range(4)])

    @fault
    async def cut_the_database(self, seconds: float) -> None:
        await self._server.cut([host for host in self._sharing() if self.dice.random() < 0.5], seconds)

    @fault
    async def fail_over(self, seconds: float) -> None:
        await self._server.fail_over(self._sharing(), 3 * self.dice.random(), seconds / 4)
