"""Small utilities that the other packages share. Each module solves one problem, and can be read by itself.

- Tasks and retries: `task_group`, `eager_task`, `abandoned_tasks`, `waiting`, `wait_queue`, `race`, `attempts`,
  `backoff`, `retry_after`, `failures`, `life_cycle`.
- Threads and forks: `serial_thread`, `reused_threads`, `loop_thread`, `marked_lock`, `fork`.
- The bridge to the C++ extension, `peercore._core` ("the core", or "native" code): `loop_io`, `native`.
- Time and random numbers: `clock`, `age_clock`, `clock_offset`, `randomness`.
- Storage: `database`, `log_mark`, `atomic_file`, `owners`, `shared_memory`.
- Users' input and output: `options`, `paths`, `url`, `redis_url`, `variables`, `text_files`, `json_stream`,
  `json_form`.
- Diagnostics: `logs`, `log_throttle`, `blocking`, `tracing`, `monitored`.
- The operating system and imports: `platform`, `routes`, `open_files`, `extras`, `submodules`, `lazy_annotations`.

For example, a component that stores a record has checked its path with `paths`, and takes a timestamp from `age_clock`.
It calls `transact` in `database`, which commits on a `serial_thread` and keeps the `log_mark` current.

peercore runs inside other people's programs, so much of this code copes with what they may do: fork, close an event
loop without stopping a component, or let gevent monkey-patch threading. "The simulator" is the deterministic test
harness in tests/sim, which replaces the clocks and the random source. A *run* lasts from a component's start to its
stop.
"""
