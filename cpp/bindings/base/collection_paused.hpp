#pragma once

#include "base/python_api.hpp"

namespace peercore::bindings {

/// Keeps the garbage collector off for its lifetime. Any Python code may start a collection, whose finalizers are the
/// application's code: they could enter the caller again.
class CollectionPaused {
 public:
  CollectionPaused() noexcept : was_enabled_(PyGC_Disable() != 0) {}
  CollectionPaused(const CollectionPaused&) = delete;
  CollectionPaused& operator=(const CollectionPaused&) = delete;
  ~CollectionPaused() {
    if (was_enabled_) {
      PyGC_Enable();
    }
  }

 private:
  bool was_enabled_;
};

}  // namespace peercore::bindings
