#pragma once

#include <functional>
#include <memory>
#include <thread>

#include "peercore/base/clock.hpp"
#include "peercore/base/result.hpp"
#include "peercore/net/fork_guard.hpp"
#include "peercore/net/loop_driver.hpp"

namespace peercore::net {

/// A thread that runs its own loop. It blocks all signals and never takes the GIL.
///
/// `call` is for other threads, the rest for this one. Clean up the loop with a last `call`; the destructor joins. In a
/// forked child `call` returns false.
class LoopThread {
 public:
  /// Errc::connect_failed when descriptors or threads run out.
  [[nodiscard]] static Result<std::unique_ptr<LoopThread>> start();
  LoopThread(const LoopThread&) = delete;
  LoopThread& operator=(const LoopThread&) = delete;
  ~LoopThread();

  /// Runs `work`, which must not throw, on the thread and waits for it. False if it did not run.
  bool call(const std::function<void()>& work);
  [[nodiscard]] LoopDriver& loop() noexcept { return *loop_; }

 private:
  LoopThread() = default;
  void run();

  SystemClock clock_;
  ForkGuard guard_;
  std::shared_ptr<LoopDriver> loop_;
  std::thread thread_;
  bool stopping_ = false;  ///< the thread's own
};

}  // namespace peercore::net
