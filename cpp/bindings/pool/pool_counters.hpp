#pragma once

#include "base/python_api.hpp"
#include "peercore/net/http_origin.hpp"
#include "peercore/pool/latency_histogram.hpp"

namespace peercore::bindings {

/// What `peercore.pool.pool_metrics.SupportsSnapshot` calls `connections`: a new dict with in_use, idle, waiting,
/// opened, reused, waited, requests, resent, unsolicited (int) and evicted (dict of reason to int). Null with a Python
/// error set.
[[nodiscard]] PyObject* connection_counters(const net::HttpTotals& totals);

/// What it calls `latency`: a new dict with count (int), sum_s (float), buckets (dict of seconds to int, cumulative, at
/// every power of two from 64 us to 67 s). Null with a Python error set.
[[nodiscard]] PyObject* latency_counters(const pool::LatencyHistogram& histogram);

}  // namespace peercore::bindings
