#pragma once

#include "base/python_api.hpp"

namespace peercore::bindings {

/// Lets go of the GIL for as long as it lives: the only way by which native code here does so. At the interpreter's end
/// the thread may stop for good where this takes the GIL back, so no lock may be held there.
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
