#include "peercore/net/idle_limit.hpp"

#include <sys/resource.h>

#include <limits>
#include <utility>

#include "peercore/base/assert.hpp"

namespace peercore::net {

void IdleLimit::Connection::leave_idle_limit() noexcept {
  if (limit_ != nullptr) {
    limit_->remove_candidate(*this);
    std::exchange(limit_, nullptr)->connections_.erase(id_);
  }
}

// NOLINTNEXTLINE(bugprone-random-generator-seed): the choice of a connection need not be unpredictable
IdleLimit::IdleLimit(std::function<std::size_t()> read_limit)
    : read_limit_(std::move(read_limit)), limit_(read_limit_()) {}

std::size_t IdleLimit::half_of_open_files() noexcept {
  rlimit files{};
  return (::getrlimit(RLIMIT_NOFILE, &files) == 0 ? files.rlim_cur : std::numeric_limits<std::size_t>::max()) / 2;
}

void IdleLimit::add(Connection& connection, Inbox& loop, Closing closing) {
  PEERCORE_ASSERT(connection.limit_ == nullptr);
  const Id id = connections_.insert(&connection);
  candidates_.push_back(&connection);
  connection.position_ = candidates_.size() - 1;
  connection.limit_ = this;
  connection.id_ = id;
  connection.loop_ = &loop;
  connection.closes_inline_ = closing == Closing::inline_on_own_loop;
  while (candidates_.size() > limit_) {
    evict(*candidates_[random_() % candidates_.size()], loop);
  }
  const bool too_many_await_closing = connections_.size() > limit_ + limit_ / 4;
  // The loop above may have evicted this connection, and even destroyed it.
  if (too_many_await_closing && connections_.find(id) != nullptr && connection.position_) {
    evict(connection, loop);
  }
}

void IdleLimit::remove_candidate(Connection& connection) noexcept {
  if (const std::optional<std::size_t> position = connection.position_) {
    Connection* const last = candidates_.back();
    candidates_[*position] = last;
    last->position_ = position;
    candidates_.pop_back();
    connection.position_.reset();
  }
}

void IdleLimit::evict(Connection& connection, const Inbox& current_loop) {
  remove_candidate(connection);
  const Id id = connection.id_;
  if (connection.closes_inline_ && connection.loop_ == &current_loop) {
    close(id);
  } else {
    // A loop that takes no more items closes all its connections anyway.
    connection.loop_->post([this, id] { close(id); });
  }
}

void IdleLimit::close(Id id) {
  if (Connection* const* const found = connections_.find(id)) {  // or it was reused or closed meanwhile
    Connection& connection = **found;
    connection.leave_idle_limit();
    connection.close_idle();
  }
}

}  // namespace peercore::net
