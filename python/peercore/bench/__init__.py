"""The benchmark behind ``python -m peercore bench``, which compares peercore's services with plain-Python ones.

A comparison is fair only if both do the same work under the same conditions. They therefore take turns, and their
results are checked. A run takes these steps:

1. `baseline` finds the *opponent*. That is our own plain-Python implementation of v1.2, the services that peercore
   replaces, or the user's copy of those services.
2. `components` starts a `fresh_process` for each component, which imports its module, such as `rate_limiter`.
3. That module exports ``BENCH``, a `harness.Bench` class with the shared setup, and ``PARTS``, its measurements.
4. Each part builds its sides, and `rounds` measures them. `scale` sets the amount of work.
5. `report` holds the resulting rows. `table`, `short`, `report_page` and `plot` present them.

Terms:

- A *side* is one implementation in a comparison. A *rival* is a third-party library as a further side.
- A *sample* is one timed batch of work, and a *round* samples every side.
- A *driver* is the function with the timed loop. `rounds.own_code` copies it, so that Python optimizes it for each side
  separately.
- A *ratio* is the other side's time divided by peercore's. A *curve* has the times at several sizes or percentiles.

The package holds what ``--against DIR`` needs. Our own baseline, comparisons with other libraries, curves and memory
probes are in a checkout's benchmarks/ folder, whose README.md describes the method.
"""
