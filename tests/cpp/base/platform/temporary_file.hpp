#pragma once

#include <fcntl.h>
#include <unistd.h>

#include <cstdlib>
#include <string>

#include "peercore/base/file_descriptor.hpp"
#include "peercore/base/platform/shared_lock.hpp"

namespace peercore::testing {

/// An empty, open file for a SharedFile. It is removed together with the lock file of the POSIX build.
struct TemporaryFile {
  std::string path = "/tmp/peercore-test-XXXXXX";
  FileDescriptor fd{::mkstemp(path.data())};

  TemporaryFile() = default;
  TemporaryFile(const TemporaryFile&) = delete;
  TemporaryFile& operator=(const TemporaryFile&) = delete;
  ~TemporaryFile() {
    ::unlink(lock_path().c_str());
    ::unlink(path.c_str());
  }

  [[nodiscard]] std::string lock_path() const { return platform::SharedLock::lock_path(path); }
};

}  // namespace peercore::testing
