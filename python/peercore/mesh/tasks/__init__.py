"""A distributed task queue without a broker. Jobs survive crashes and run at least once.

A *job* is a submitted task. The *submitter* stores and schedules it, and *workers* run it. One member can have both
roles, and both run on the mesh's event loop. One job passes through these files:

1. The user subclasses `Task` (task.py) and calls `Tasks.submit` (tasks.py). values.py serializes the fields.
2. submitter.py writes the `JobState` (job_state.py) to SQLite or PostgreSQL (store/). Once the job's delay has passed
   and its *inputs* (the jobs in ``after=``) are done, it joins the ready queue (backlog.py).
3. dispatcher.py sends "want" to suitable workers (search.py, wire.py). worker.py responds with an *offer* of its free
   capacity, or *room* (room.py). The dispatcher *places* jobs on it with one "run" each, and ends with "pass".
4. attempt.py runs the task, on the loop, in a thread or in a child process (children.py, child.py). It reports the
   *outcome*, which is the serialized result or error. The worker *holds* the attempt until it is told to "drop" it.
5. The submitter retries a failure (retries.py) or a lost attempt (blame.py). Otherwise it stores the outcome, which
   makes the job *final*. hooks.py calls the task's `success` or `failure` *hook*, after which the job is *settled*.
   A hook that raises waits for its retry in hook_queue.py.

recovery.py resumes stored jobs after a restart. Members that share PostgreSQL also take over a dead member's jobs, so a
job's *owner* may differ from its *author* (authors.py, orphaned_jobs.py). schedules/ submits periodic jobs,
keys.py orders the jobs that share a ``key=``, and output/ streams what a task emits.

Other terms:

- attempt: one execution of a job on a worker.
- run: a member's lifetime from one start to its stop or crash. A worker identifies each run by 8 random bytes.
- generation: a random number that distinguishes a job from an earlier one with the same id, as after `Job.repeat`.
- kind, route: the name of a task's class, and that name as it is sent (``Resize.process``).
- lane: the queued jobs that have the same requirements, and so suit the same workers.
- claim: capacity that a worker keeps free for a large job, so that small jobs cannot starve it.
- typed value: a value that CBOR cannot encode, such as a dataclass (typed.py).
- folder: a member's state directory. An ephemeral member has none.

docs/internals/formats/tasks.md defines the formats.
"""
