"""Periodic tasks, without a separate scheduler process.

Every replica of an application may declare the same schedule. Each due time, or *occurrence*, must still become only
one job, also across restarts. Members agree on that through the job store alone. One schedule passes through these
files:

1. `Tasks.schedule` has timing.py parse ``every=`` or ``cron=`` into a `Timing`, which computes the due times.
2. schedule.py combines the timing with a template job. That `Schedule` is the *declaration*, and exists only in memory.
3. scheduler.py sleeps until the due time, and reads the schedule's *row* (store/schedule_table.py), which records the
   last occurrence that any member has handled.
4. If the previous job is unfinished, the occurrence is skipped. Otherwise the scheduler advances the row and inserts a
   copy of the template in one transaction. If members race, one of them succeeds.
5. That member becomes the job's *owner*, and its `Submitter` runs the job like any other.

A job's *kind* is the name of its task class, and its *spec* holds the serialized fields and the options. A schedule's
*digest* is a hash of both, which reveals that a deployment has changed the declaration. Due times are Unix time in
milliseconds.
"""
