#pragma once

#include <memory>
#include <optional>
#include <string>

#include "base/python_api.hpp"
#include "peercore/base/shared_file.hpp"
#include "peercore/ratelimit/shared_table.hpp"

namespace peercore::bindings {

/// The buckets of a limiter on `shm://`.
struct SharedBuckets {
  std::unique_ptr<SharedFile> file;
  ratelimit::SharedTable table;
  std::string lock_path;  ///< for errors

  /// False with a Python error set. Runs Python code for a key that is no text.
  [[nodiscard]] bool digest(PyObject* key, ratelimit::SharedTable::Digest& out) const;

  /// Runs `work(table)` under the lock; it must not call Python. False with a Python error set.
  template <class Work>
  [[nodiscard]] bool locked(Work&& work) {
    const Unlock unlock(lock() ? file.get() : nullptr, [](SharedFile* held) { held->unlock(); });
    if (unlock) {
      work(table);
    }
    return static_cast<bool>(unlock);
  }

 private:
  using Unlock = std::unique_ptr<SharedFile, void (*)(SharedFile*)>;
  [[nodiscard]] bool lock() noexcept;
};

struct RateLimiterObject;

// What the functions of rate_limit_checks.cpp do on `shm://`. A new reference, or null with a Python error set.
[[nodiscard]] PyObject* check_shared(RateLimiterObject* self, PyObject* key, PyObject* config, double cost);
[[nodiscard]] PyObject* allow_shared(RateLimiterObject* self, PyObject* key, double cost, std::optional<Seconds> now);
[[nodiscard]] PyObject* take_shared(RateLimiterObject* self, PyObject* key, double cost);

void add_store_methods();

}  // namespace peercore::bindings
