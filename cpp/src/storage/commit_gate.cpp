#include "peercore/storage/commit_gate.hpp"

#include "peercore/base/assert.hpp"

namespace peercore::storage {

void CommitGate::enter_reader() {
  const MutexLock lock(mutex_);
  while (commit_) {
    changed_.wait(mutex_);
  }
  ++readers_;
}

void CommitGate::leave_reader() {
  const MutexLock lock(mutex_);
  PEERCORE_ASSERT(readers_ > 0);
  --readers_;
  changed_.notify_all();
}

void CommitGate::enter_commit() {
  const MutexLock lock(mutex_);
  PEERCORE_ASSERT(!commit_);  // there is one writer
  commit_ = true;
  while (readers_ > 0) {
    changed_.wait(mutex_);
  }
}

void CommitGate::leave_commit() {
  const MutexLock lock(mutex_);
  PEERCORE_ASSERT(commit_ && readers_ == 0);
  commit_ = false;
  changed_.notify_all();
}

}  // namespace peercore::storage
