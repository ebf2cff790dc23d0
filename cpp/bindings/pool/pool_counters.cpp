#include "pool/pool_counters.hpp"

#include <array>
#include <cstdint>
#include <utility>

namespace peercore::bindings {
namespace {

// By Eviction.
constexpr std::array<const char*, pool::kEvictions> kReasons{"idle_limit",   "expired", "retired",
                                                             "not_reusable", "stale",   "failed"};
constexpr int kFirstBucketBit = 6;
constexpr int kLastBucketBit = 26;

bool add_number(PyObject* dict, const char* name, std::uint64_t number) {
  const Ref value = Ref::steal(PyLong_FromUnsignedLongLong(number));
  return value && PyDict_SetItemString(dict, name, value.get()) == 0;
}

bool add_bucket(PyObject* buckets, Seconds bound, std::uint64_t count) {
  const Ref key = Ref::steal(PyFloat_FromDouble(bound.count()));
  const Ref value = Ref::steal(PyLong_FromUnsignedLongLong(count));
  return key && value && PyDict_SetItem(buckets, key.get(), value.get()) == 0;
}

}  // namespace

PyObject* connection_counters(const net::HttpTotals& totals) {
  const pool::PeerSlots::Counters& counters = totals.slots;
  Ref dict = Ref::steal(PyDict_New());
  const Ref evicted = Ref::steal(PyDict_New());
  if (!dict || !evicted) {
    return nullptr;
  }
  for (std::size_t i = 0; i < kReasons.size(); ++i) {
    if (!add_number(evicted.get(), kReasons[i], counters.evicted[i])) {
      return nullptr;
    }
  }
  for (const auto& [name, count] : {std::pair<const char*, std::uint64_t>("in_use", totals.in_use),
                                    {"idle", totals.idle},
                                    {"waiting", totals.waiting},
                                    {"opened", counters.opened},
                                    {"reused", counters.reused},
                                    {"waited", counters.waited},
                                    {"requests", totals.requests.requests},
                                    {"resent", totals.requests.resent},
                                    {"unsolicited", totals.requests.unsolicited}}) {
    if (!add_number(dict.get(), name, count)) {
      return nullptr;
    }
  }
  return PyDict_SetItemString(dict.get(), "evicted", evicted.get()) == 0 ? dict.release() : nullptr;
}

PyObject* latency_counters(const pool::LatencyHistogram& histogram) {
  constexpr double kMicrosecond = 1e-6;
  const Ref buckets = Ref::steal(PyDict_New());
  for (int bit = kFirstBucketBit; buckets && bit <= kLastBucketBit; ++bit) {
    const Seconds bound{static_cast<double>(std::uint64_t{1} << static_cast<unsigned>(bit)) * kMicrosecond};
    if (!add_bucket(buckets.get(), bound, histogram.count_up_to(bound))) {
      return nullptr;
    }
  }
  return buckets ? Py_BuildValue("{s:K,s:d,s:O}", "count", static_cast<unsigned long long>(histogram.count()), "sum_s",
                                 histogram.sum().count(), "buckets", buckets.get())
                 : nullptr;
}

}  // namespace peercore::bindings
