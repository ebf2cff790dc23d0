#include "peercore/node/connection.hpp"

#include <algorithm>
#include <span>
#include <utility>

#include "peercore/base/assert.hpp"
#include "peercore/node/peer.hpp"

namespace peercore::node {

using Kind = net::ByteStream::Io::Kind;

Connection::Connection(Shared& shared, std::uint64_t number, std::unique_ptr<net::ByteStream> stream,
                       link::Link::Options options, Origin origin)
    : shared_(shared),
      number_(number),
      origin_(std::move(origin)),
      stream_(std::move(stream)),
      link_(shared.context, *this, std::move(options), shared.scheduler.now()) {}

Connection::~Connection() {
  count_use(false);
  shared_.scheduler.cancel(timer_);
  if (stream_ != nullptr) {
    stream_->unwatch();
  }
}

std::unique_ptr<net::ByteStream> Connection::take_stream() noexcept {
  stream_->unwatch();
  return std::move(stream_);
}

void Connection::flush() {
  if (!awaits_handlers()) {
    shared_.shaping.expire();
    write();
    shared_.shaping.wake();
  }
  rearm_or_close();
}

bool Connection::defer_flush() {
  if (!link_.open() || leaving_ || blocked_ || !link_.session()->should_coalesce()) {
    return false;
  }
  wake_by(shared_.scheduler.now() + kMaxFlushDelay);
  return true;
}

void Connection::on_ready(bool /*hung_up*/) {
  if (awaits_first_byte_) [[unlikely]] {
    char byte = 0;
    const Kind kind = stream_->read(&byte, 1).kind;
    if (kind == Kind::would_block) {
      flush();
      return;
    }
    awaits_first_byte_ = false;
    if (kind == Kind::done && shared_.owner.on_first_byte(*this, byte)) {
      return;
    }
    static_cast<void>(link_.receive({&byte, kind == Kind::done ? 1U : 0U}, shared_.scheduler.now()));
  }
  read();
  flush();
}

void Connection::on_timer(net::Timer /*timer*/, std::uint64_t /*tag*/) {
  const Seconds now = shared_.scheduler.now();
  timer_at_ = Seconds::max();
  if (awaits_first_byte_ && stream_->has_buffered()) {
    on_ready(false);
    return;
  }
  if (stream_->has_buffered() || link_.is_behind()) {
    read();
  }
  if (now >= assess_at_) {
    assess_congestion(now);
  }
  if (now >= close_at_) {
    stream_state_ = StreamState::ended;
  } else if (idles() && now >= link_.used_at() + shared_.config.max_idle) {
    ++shared_.counters.evicted;
    leave(link::Reason::leaving);
    shared_.owner.on_leaving(*this, link::Reason::leaving);
  } else {
    static_cast<void>(link_.on_time(now));  // the link keeps its error
  }
  flush();
}

// Input after the link's end is read and discarded: closing a socket with unread bytes would drop our last frames.
void Connection::read() {
  if (link_.is_behind()) {
    static_cast<void>(link_.receive({}, shared_.scheduler.now()));
  }
  for (int reads = 0; reads < kMaxReads && stream_state_ != StreamState::ended && !link_.is_behind(); ++reads) {
    const auto [io, bytes] = stream_->lend(shared_.received.data(), shared_.received.size());
    if (io.kind == Kind::would_block) {
      return;
    }
    if (io.kind != Kind::done) {
      stream_state_ = StreamState::ended;
      reason_ = io.kind == Kind::failed ? stream_->error().message() : "the peer closed the connection";
      return;
    }
    // An error ends the link, which keeps it.
    static_cast<void>(link_.receive({bytes, io.bytes}, shared_.scheduler.now()));
    stream_->give_back();
    if (io.bytes < shared_.received.size() && !stream_->has_buffered()) {
      return;
    }
  }
}

void Connection::write() {
  blocked_ = false;
  for (int writes = 0; stream_state_ != StreamState::ended && !blocked_; ++writes) {
    if (const std::optional<std::size_t> bytes = writes < kMaxWrites ? write_in_place() : std::nullopt) {
      if (*bytes == 0) {
        return;
      }
      continue;
    }
    const std::string_view output = link_.output(shared_.scheduler.now());
    if (output.empty()) {
      blocked_ = stream_->has_unsent() && stream_->flush().kind == Kind::would_block;
      return;
    }
    if (writes == kMaxWrites) {
      blocked_ = true;  // yield to other connections until the next loop iteration
      return;
    }
    const net::ByteStream::Io io = stream_->write(output);
    if (io.kind == Kind::failed) {
      stream_state_ = StreamState::ended;
      reason_ = stream_->error().message();
      return;
    }
    blocked_ = io.kind == Kind::would_block || io.bytes < output.size();
    link_.sent(io.bytes);
  }
}

// Returns the bytes written, or nullopt if the stream has no zero-copy space.
std::optional<std::size_t> Connection::write_in_place() {
  constexpr std::size_t kAtOnce = 3 * link::kMaxRecord;  // the peer decrypts these while we encrypt more
  const std::span<char> room = stream_->room();
  const std::optional<std::size_t> bytes =
      link_.output_into(room.first(std::min(room.size(), kAtOnce)), shared_.scheduler.now());
  if (bytes && *bytes > 0) {
    stream_->commit(*bytes);
  }
  return bytes;
}

// Updates the watch and the timer. Must be the last step of any entry point, since the owner may destroy this.
void Connection::rearm_or_close() {
  PEERCORE_ASSERT(!link_.open() || (peer_ != nullptr && link_.session() == peer_->session.get()));
  count_use(has_work());
  if (link_.ended() && close_at_ == Seconds::max()) {
    close_at_ = shared_.scheduler.now() + kCloseTimeout;
  }
  if (link_.ended() && !blocked_ && !awaits_handlers() && stream_state_ == StreamState::open) {
    stream_state_ = StreamState::half_closed;
    stream_->shutdown();
  }
  if (stream_state_ != StreamState::ended) {
    if (const auto watched = stream_->watch(*this, true, blocked_); !watched) {
      stream_state_ = StreamState::ended;
      reason_ = watched.error().message();
    }
  }
  if (stream_state_ == StreamState::ended) {
    if (!awaits_handlers()) {
      end_congestion();
      shared_.owner.on_closed(*this);
    }
    return;
  }
  if (assess_at_ == Seconds::max() && link_.open() &&
      (link_.session()->waiting_bytes() > 0 || peer_->congestion.level() != bandwidth::Congestion::none)) {
    assess_at_ = shared_.scheduler.now() + kAssessInterval;
  }
  wake_by(std::min(next_time(), assess_at_));
}

void Connection::assess_congestion(Seconds now) {
  assess_at_ = Seconds::max();
  if (link_.open() && peer_->congestion.update(link_.shaper().wait(*link_.session(), now), now)) {
    shared_.owner.on_congestion(*peer_);
  }
}

// Unless another link has taken over.
void Connection::end_congestion() {
  const bool last = peer_ != nullptr && (peer_->session->link() == nullptr || peer_->session->link() == &link_);
  if (last && std::exchange(peer_->congestion, {}).level() != bandwidth::Congestion::none) {
    shared_.owner.on_congestion(*peer_);
  }
}

// An early timer does nothing and is rescheduled, which is cheaper than moving it for every message.
void Connection::wake_by(Seconds time) {
  if (time < timer_at_) {
    shared_.scheduler.cancel(timer_);
    timer_ = shared_.scheduler.schedule(time, *this);
    timer_at_ = time;
  }
}

void Connection::leave(link::Reason reason) {
  leaving_ = true;
  link_.leave(reason, shared_.scheduler.now());
}

void Connection::count_use(bool in_use) noexcept {
  if (std::exchange(in_use_, in_use) == in_use) {
    return;
  }
  Counters& counters = shared_.counters;
  if (in_use) {
    ++counters.acquired;
    counters.reused += was_used_ ? 1U : 0U;
    was_used_ = true;
  } else {
    ++counters.released;
  }
}

bool Connection::has_work() const noexcept {
  return link_.open() && (peer_->requests + peer_->unanswered > 0 || link_.session()->waiting_bytes() > 0);
}

Seconds Connection::next_time() const noexcept {
  if (link_.is_behind()) {
    return awaits_handlers() ? Seconds::max() : shared_.scheduler.now();  // the next `flush` comes here again
  }
  if (stream_->has_buffered()) {
    return Seconds{0};  // buffered bytes do not make the stream ready
  }
  if (link_.ended()) {
    return close_at_;
  }
  return idles() ? std::min(link_.next_time(), link_.used_at() + shared_.config.max_idle) : link_.next_time();
}

Error Connection::error() const {
  if (link_.error()) {
    return *link_.error();
  }
  if (!is_refused() && !origin_.relay.empty()) {
    return {Errc::link_handshake, "the relay at " + origin_.relay + " does not know the peer, or cannot reach it"};
  }
  const std::string& known = is_refused() ? refusal_ : reason_;
  return {Errc::link_handshake, known.empty() ? "the connection closed during the handshake" : known};
}

link::Session* Connection::on_peer(link::Link& /*link*/, const crypto::LinkPeer& remote) {
  return shared_.owner.on_peer(*this, remote);
}

void Connection::on_open(link::Link& /*link*/, bool restarted) {
  shared_.shaping.apply_limit(*peer_);
  shared_.owner.on_open(*this, restarted);
}

void Connection::on_message(link::Link& /*link*/, const link::Message& message) {
  shared_.owner.on_message(*this, message);
}

void Connection::on_acknowledged(link::Link& /*link*/, link::Place up_to) {
  shared_.owner.on_acknowledged(*this, up_to);
}

void Connection::on_leaving(link::Link& /*link*/, link::Reason reason) {
  leaving_ = true;
  shared_.owner.on_leaving(*this, reason);
}

}  // namespace peercore::node
