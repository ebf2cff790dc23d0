"""How much work a run does: the full measurement, or a quick one that only shows that everything works."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Scale:
    """Amounts of work. The goals are meant for `FULL`."""

    rounds: int
    """Interleaved rounds of every comparison."""
    keys: int
    """Distinct keys of the checks."""
    passes: int
    """Times a warm sample goes through all keys; at least 2."""
    idle_keys: tuple[int, ...]
    """Numbers of idle keys at which memory is taken: several, because tables grow in steps."""
    flood_keys: int
    """Distinct keys sent through a limiter with the default cap."""
    requests: int
    """HTTP requests per sample."""
    waiters: int
    """Callers waiting on one key."""
    cancellations: int
    """Waits cancelled."""
    queue_rounds: int
    """Interleaved rounds of the queue's comparisons: a sync takes its time."""
    queue_quick_messages: int
    """Messages per sample of a side that gathers them into few commits."""
    queue_slow_messages: int
    """Messages per sample of a side that commits each."""
    queue_pending: int
    """Pending messages in the file when a peer comes online."""
    queue_load_s: float
    """Seconds for which the loop is watched under full load."""
    queue_large_rows: int
    """Rows of the large file."""
    queue_small_rows: int
    """Rows of the file that it is compared with."""
    registry_entries: int
    """Entries in a registry; a multiple of 2000."""
    registry_many: int
    """Entries in a large one; a multiple of 2000."""
    registry_held: tuple[int, ...]
    """Numbers of entries at which memory is taken: several, because tables grow in steps."""
    registry_signed: int
    """Signed entries per sample; at most 10,000, what a validator remembers."""
    registry_signed_rounds: int
    """Interleaved rounds of the verifications: two seconds each."""
    pool_rounds: int
    """Interleaved rounds of the connection pool's comparisons."""
    pool_requests: int
    """Requests per sample, 50 at a time."""
    pool_single: int
    """Requests per sample, one at a time."""
    pool_transfers: int
    """Bodies of 1 MB per sample, four at a time."""
    pool_decodings: int
    """Texts decoded per sample."""
    pool_breaker_calls: int
    """Admissions per sample."""
    pool_messages: int
    """Messages echoed per sample."""
    pool_idle: int
    """Connections kept idle; at most 800."""
    pool_probes: int
    """Processes of each side in which their memory is measured."""
    pool_wrk_s: int
    """Seconds that wrk runs."""
    hop_calls: int
    """Messages given to a multi-hop router per sample."""
    hop_messages: int
    """Messages per sample that cross real processes."""
    hop_rounds: int
    """Interleaved rounds of these."""
    node_rounds: int
    """Interleaved rounds of messages between nodes."""
    node_requests: int
    """Requests per round, one after the other."""
    node_turns: int
    """Turns that each side has in a round of requests, of 64 MB, or of the codec."""
    node_messages: int
    """Messages per sample, one way."""
    node_idle: int
    """Idle links of one process."""
    onion_packets: int
    """Onion packets per sample."""
    onion_messages: int
    """Messages of 50 KB per sample over a circuit; a multiple of 20."""
    hop_held: tuple[int, ...]
    """Numbers of queued messages at which memory is taken: several, because tables grow in steps."""
    curve_rounds: int
    """Interleaved rounds behind every point of a curve."""
    curve_keys: tuple[int, ...]
    """Distinct keys of a rate limiter, along its curve."""
    curve_entries: tuple[int, ...]
    """Entries of a registry; multiples of 2000."""
    curve_callers: tuple[int, ...]
    """Callers of a queue or a connection pool at the same time."""
    latency_calls: int
    """Calls timed one by one in each round; with 1000 the second slowest is the 99.9th percentile."""


FULL = Scale(
    rounds=25,
    keys=10_000,
    passes=5,
    idle_keys=(200_000, 250_000, 300_000, 350_000, 400_000),
    flood_keys=10_000_000,
    requests=2_000,
    waiters=10_000,
    cancellations=1_000_000,
    queue_rounds=15,
    queue_quick_messages=5_000,
    queue_slow_messages=300,
    queue_pending=100_000,
    queue_load_s=5.0,
    queue_large_rows=1_000_000,
    queue_small_rows=10_000,
    registry_entries=10_000,
    registry_many=100_000,
    registry_held=(40_000, 50_000, 60_000, 70_000, 80_000),
    registry_signed=5_000,
    registry_signed_rounds=9,
    pool_rounds=15,
    pool_requests=3_000,
    pool_single=500,
    pool_transfers=40,
    pool_decodings=2_000,
    pool_breaker_calls=20_000,
    pool_messages=2_000,
    pool_idle=500,
    pool_probes=3,
    pool_wrk_s=5,
    hop_calls=10_000,
    hop_messages=500,
    hop_rounds=7,
    hop_held=(20_000, 30_000, 40_000),
    node_rounds=9,
    node_requests=500,
    node_turns=10,
    node_messages=100_000,
    node_idle=5_000,
    onion_packets=200,
    onion_messages=2_000,
    curve_rounds=9,
    curve_keys=(10, 100, 1_000, 10_000, 100_000),
    curve_entries=(2_000, 10_000, 30_000, 100_000),
    curve_callers=(1, 10, 50, 200),
    latency_calls=1_000,
)
QUICK = Scale(
    rounds=3,
    keys=500,
    passes=2,
    idle_keys=(20_000,),
    flood_keys=2_000_000,
    requests=100,
    waiters=200,
    cancellations=2_000,
    queue_rounds=1,
    queue_quick_messages=300,
    queue_slow_messages=100,
    queue_pending=2_000,
    queue_load_s=0.3,
    queue_large_rows=20_000,
    queue_small_rows=2_000,
    registry_entries=2_000,
    registry_many=4_000,
    registry_held=(4_000,),
    registry_signed=200,
    registry_signed_rounds=1,
    pool_rounds=1,
    pool_requests=200,
    pool_single=30,
    pool_transfers=8,
    pool_decodings=100,
    pool_breaker_calls=500,
    pool_messages=50,
    pool_idle=100,
    pool_probes=1,
    pool_wrk_s=1,
    hop_calls=100,
    hop_messages=20,
    hop_rounds=1,
    hop_held=(2_000,),
    node_rounds=1,
    node_requests=20,
    node_turns=1,
    node_messages=1_000,
    node_idle=50,
    onion_packets=10,
    onion_messages=100,
    curve_rounds=1,
    curve_keys=(10, 1_000),
    curve_entries=(2_000, 4_000),
    curve_callers=(1, 50),
    latency_calls=30,
)
