#pragma once

#include "base/python_api.hpp"

namespace peercore::bindings {

/// Releases the GIL for its lifetime; the bindings release it in no other way. During interpreter shutdown the thread
/// may hang in the destructor, so no lock may be held then.
class ReleasedGil {
 public:
  ReleasedGil() noexcept : thread_(PyEval_SaveThread()) {}
  ReleasedGil(const ReleasedGil&) = delete;
  ReleasedGil& operator=(const ReleasedGil&) = delete;
  ~ReleasedGil() { PyEval_RestoreThread(thread_); }

 private:
  PyThreadState* thread_;
};

}  // namespace peercore::bindings
