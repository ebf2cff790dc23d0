#include "peercore/net/loop_thread.hpp"

#include <poll.h>

#include <future>
#include <system_error>
#include <utility>

#include "peercore/base/signals_blocked.hpp"

namespace peercore::net {

Result<std::unique_ptr<LoopThread>> LoopThread::start() {
  std::unique_ptr<LoopThread> made(new LoopThread);
  auto loop = LoopDriver::create(made->clock_);
  if (!loop) {
    return loop.error();
  }
  made->loop_ = std::move(loop).value();
  const SignalsBlocked blocked;
  try {
    made->thread_ = std::thread([self = made.get()] { self->run(); });
  } catch (const std::system_error& error) {
    return Error{Errc::connect_failed, std::string("no thread for a loop: ") + error.what()};
  }
  return made;
}

LoopThread::~LoopThread() {
  if (guard_.forked()) {
    // The thread cannot be joined in the child, and its loop may be inconsistent.
    leak_in_child(std::make_shared<std::thread>(std::move(thread_)));
    leak_in_child(std::move(loop_));
    return;
  }
  if (thread_.joinable()) {
    call([this] { stopping_ = true; });
    thread_.join();
  }
}

bool LoopThread::call(const std::function<void()>& work) {
  if (guard_.forked()) {
    return false;
  }
  std::promise<void> done;
  const bool posted = loop_->inbox()->post([&] {
    work();
    done.set_value();
  });
  if (posted) {
    done.get_future().wait();
  }
  return posted;
}

void LoopThread::run() {
  const LoopDriver::Awake awake(*loop_);
  while (!stopping_) {
    if (loop_->rest()) {
      pollfd one{loop_->fd(), POLLIN, 0};
      ::poll(&one, 1, -1);
    }
    loop_->turn();
  }
}

}  // namespace peercore::net
