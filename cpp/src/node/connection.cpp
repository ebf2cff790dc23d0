#include "peercore/node/connection.hpp"

#include <algorithm>
#include <span>
#include <utility>

#include "peercore/node/peer.hpp"

namespace peercore::node {

using Kind = net::Stream::Io::Kind;

Connection::Connection(Shared& shared, std::uint64_t number, std::unique_ptr<net::Stream> stream,
                       link::Link::Options options)
    : shared_(shared),
      number_(number),
      stream_(std::move(stream)),
      link_(shared.commons, *this, std::move(options), shared.loop.now()) {
  if (auto added = shared.loop.poller().add(stream_->fd(), EPOLLIN, *this); !added) {
    gone_ = true;
    reason_ = added.error().message();
  }
}

Connection::~Connection() {
  note_use(false);
  shared_.loop.cancel(timer_);
  shared_.loop.poller().remove(stream_->fd(), *this);
}

void Connection::flush() {
  if (!awaits_handlers()) {
    write();
  }
  settle();
}

bool Connection::put_off() {
  if (!link_.open() || leaving_ || blocked_ || !link_.session()->is_better_sent_later()) {
    return false;
  }
  wake_by(shared_.loop.now() + kLongestDelay);
  return true;
}

void Connection::on_ready(std::uint32_t /*events*/) {
  read();
  flush();
}

void Connection::on_timer(net::Timer /*timer*/, std::uint64_t /*tag*/) {
  const Seconds now = shared_.loop.now();
  timer_at_ = Seconds::max();
  if (stream_->has_buffered() || link_.is_behind()) {
    read();
  }
  if (now >= cut_at_) {
    gone_ = true;
  } else if (idles() && now >= link_.used_at() + shared_.config.max_idle) {
    ++shared_.counters.evicted;
    leave(link::Reason::leaving);
    shared_.owner.on_leaving(*this, link::Reason::leaving);
  } else {
    static_cast<void>(link_.on_time(now));  // its error stays with the link
  }
  flush();
}

// After the link's end what still comes is read and forgotten: closing a socket with unread bytes in it would make the
// system throw away the last words on their way out.
void Connection::read() {
  if (link_.is_behind()) {
    static_cast<void>(link_.receive({}, shared_.loop.now()));
  }
  for (int reads = 0; reads < kMostReads && !gone_ && !link_.is_behind(); ++reads) {
    const auto [io, bytes] = stream_->lend(shared_.received.data(), shared_.received.size());
    if (io.kind == Kind::would_block) {
      return;
    }
    if (io.kind != Kind::done) {
      gone_ = true;
      reason_ = io.kind == Kind::failed ? stream_->error().message() : "the other side closed the connection";
      return;
    }
    // An error ends the link, and stays with it.
    static_cast<void>(link_.receive({bytes, io.bytes}, shared_.loop.now()));
    stream_->give_back();
    if (io.bytes < shared_.received.size() && !stream_->has_buffered()) {
      return;
    }
  }
}

void Connection::write() {
  blocked_ = false;
  for (int writes = 0; !gone_ && !blocked_; ++writes) {
    if (const std::optional<std::size_t> bytes = writes < kMostWrites ? write_in_place() : std::nullopt) {
      if (*bytes == 0) {
        return;
      }
      continue;
    }
    const std::string_view output = link_.output(shared_.loop.now());
    if (output.empty()) {
      blocked_ = stream_->has_unsent() && stream_->flush().kind == Kind::would_block;
      return;
    }
    if (writes == kMostWrites) {
      blocked_ = true;  // it is not: this makes the poller call again in the next turn, after the others
      return;
    }
    const net::Stream::Io io = stream_->write(output);
    if (io.kind == Kind::failed) {
      gone_ = true;
      reason_ = stream_->error().message();
      return;
    }
    blocked_ = io.kind == Kind::would_block || io.bytes < output.size();
    link_.sent(io.bytes);
  }
}

// How many bytes were written; nothing if they have to go the usual way.
std::optional<std::size_t> Connection::write_in_place() {
  constexpr std::size_t kAtOnce = 3 * link::kMaxRecord;  // the other side decrypts these while the next are encrypted
  const std::span<char> room = stream_->room();
  const std::optional<std::size_t> bytes =
      link_.output_into(room.first(std::min(room.size(), kAtOnce)), shared_.loop.now());
  if (bytes && *bytes > 0) {
    stream_->commit(*bytes);
  }
  return bytes;
}

// Waits for whatever comes next. The last thing that any entry does: the owner may destroy this.
void Connection::settle() {
  note_use(has_work());
  if (link_.ended() && cut_at_ == Seconds::max()) {
    cut_at_ = shared_.loop.now() + kLastWords;
  }
  if (link_.ended() && !blocked_ && !awaits_handlers() && !gone_ && !std::exchange(said_all_, true)) {
    stream_->shutdown();
  }
  if (!gone_) {
    const auto events = stream_->wanted_events(true, blocked_);
    gone_ = !shared_.loop.poller().modify(stream_->fd(), events, *this);
  }
  if (gone_) {
    if (!awaits_handlers()) {
      shared_.owner.on_closed(*this);
    }
    return;
  }
  wake_by(next_time());
}

// A timer that comes too early finds nothing to do and is set anew: cheaper than moving it with every message.
void Connection::wake_by(Seconds time) {
  if (time < timer_at_) {
    shared_.loop.cancel(timer_);
    timer_ = shared_.loop.schedule(time, *this);
    timer_at_ = time;
  }
}

void Connection::leave(link::Reason reason) {
  leaving_ = true;
  link_.leave(reason, shared_.loop.now());
}

void Connection::note_use(bool in_use) noexcept {
  if (std::exchange(in_use_, in_use) == in_use) {
    return;
  }
  Counters& counters = shared_.counters;
  if (in_use) {
    ++counters.acquired;
    counters.reused += std::exchange(was_used_, true) ? 1U : 0U;
  } else {
    ++counters.released;
  }
}

bool Connection::has_work() const noexcept {
  return link_.open() && (peer->requests + peer->owed > 0 || link_.session()->waiting_bytes() > 0);
}

Seconds Connection::next_time() const noexcept {
  if (link_.is_behind()) {
    return awaits_handlers() ? Seconds::max() : shared_.loop.now();  // the next `flush` comes here again
  }
  if (stream_->has_buffered()) {
    return Seconds{0};  // the poller knows nothing of what TLS has read already
  }
  if (link_.ended()) {
    return cut_at_;
  }
  return idles() ? std::min(link_.next_time(), link_.used_at() + shared_.config.max_idle) : link_.next_time();
}

Error Connection::error() const {
  if (link_.error()) {
    return *link_.error();
  }
  if (refusal.empty() && !relay.empty()) {
    return {Errc::link_handshake, "the relay at " + relay + " does not know the peer, or does not reach it"};
  }
  const std::string& known = refusal.empty() ? reason_ : refusal;
  return {Errc::link_handshake, known.empty() ? "the link ended before it was open" : known};
}

link::Session* Connection::on_peer(link::Link& /*link*/, const crypto::LinkPeer& remote) {
  return shared_.owner.on_peer(*this, remote);
}

void Connection::on_open(link::Link& /*link*/, bool restarted) { shared_.owner.on_open(*this, restarted); }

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
