#include "peercore/net/http_connection.hpp"

#include <algorithm>
#include <cerrno>
#include <charconv>
#include <limits>
#include <utility>
#include <vector>

#include "peercore/base/assert.hpp"
#include "peercore/base/platform/sockets.hpp"

namespace peercore::net {
namespace {

using wire::http::ContentDecoder;
using wire::http::ResponseHead;
using Event = wire::http::ResponseParser::Event;
using Kind = Stream::Io::Kind;

/// Unread bytes of a streamed body at which reading pauses. The socket's buffer and then the peer hold the rest.
constexpr std::size_t kMaxUnread = 4 * HttpLoop::kReadSize;

/// The largest room for the rest of a streamed body. It bounds the address space that a false Content-Length takes.
constexpr std::uint64_t kMaxGathered = std::uint64_t{64} << 20U;

/// Each read is decoded at once. This is what gzip can make of one read of zeros.
constexpr std::uint64_t kMaxDecoded = std::uint64_t{65} << 20U;
// A larger body is decoded as it arrives, so that it does not block the event loop in one piece.
constexpr std::size_t kMaxHeldGzip = std::size_t{2} << 20U;

/// For bodies that are handed out as they come.
constexpr std::uint64_t kNoLimit = std::numeric_limits<std::uint64_t>::max();

/// Reads in one loop iteration, so that other connections are not starved.
constexpr int kMaxReads = 16;

/// A connection idle for less than this is not checked again: that would hardly show more than the last read did.
/// After a batch of responses, the next requests all follow within this time.
constexpr Seconds kFresh{1e-3};

/// gunicorn closes an idle connection after 2 s, also if its worker responds as uvicorn.
constexpr Seconds kGunicornKeepAlive{1.5};

/// After an unhandled exception uvicorn responds as if it kept the connection, and then closes it. The status is
/// this one, or a higher one that the application has chosen.
constexpr int kBadRequest = 400;
constexpr int kInternalServerError = 500;

/// The `timeout` of a Keep-Alive field, less a second so that this side is the one that ends it. Zero if the peer is
/// about to close the connection.
Seconds keep_for(const ResponseHead& head) {
  // Many of its versions close just after each stream, whatever they have announced, and so lose the next request.
  if (head.chunked && head.find("server") == "llama.cpp") {
    return {};
  }
  const std::string_view field = head.find("keep-alive");
  const std::size_t at = field.find("timeout=");
  if (field.empty() || at == std::string_view::npos) {
    return pool::PeerSlots::kForever;
  }
  unsigned seconds = 0;
  const char* begin = field.data() + at + std::string_view("timeout=").size();
  const auto parsed = std::from_chars(begin, field.data() + field.size(), seconds);
  return parsed.ec == std::errc{} ? Seconds(seconds > 1 ? seconds - 1.0 : 0.5) : pool::PeerSlots::kForever;
}

bool may_be_gunicorn(const ResponseHead& head) {
  const std::string_view server = head.find("server");
  return server.starts_with("gunicorn") || server.starts_with("uvicorn");
}

}  // namespace

HttpConnection::HttpConnection(HttpOrigin& origin, pool::PeerSlots::ConnectionId id, HttpExchange& exchange)
    : origin_(origin), id_(id), version_(origin.settings_of(exchange).version), parser_(origin.settings_.parser) {
  attach(exchange);
}

HttpConnection::~HttpConnection() {
  leave_idle_limit();  // first, because shutting TLS down may let another thread run
  if (lease_ != nullptr) {
    lease_->connection_ = nullptr;
  }
  std::vector<HttpConnection*>& unsent = origin_.loop_.unsent;
  std::replace(unsent.begin(), unsent.end(), this, static_cast<HttpConnection*>(nullptr));
  if (stream_ != nullptr) {
    origin_.loop_.driver.poller().remove(stream_->fd(), *this);
    stream_->shutdown();
  }
}

// ---- connecting

void HttpConnection::dial(Seconds deadline) {
  PEERCORE_ASSERT(stream_ == nullptr && exchange_ != nullptr);
  DialTarget target = origin_.settings_of(*exchange_).target;
  target.rotation = origin_.dials_++;
  dialing_ = origin_.loop_.dialer.dial(
      std::move(target), deadline, [this](Result<std::unique_ptr<Stream>> dialed) { on_dialed(std::move(dialed)); });
}

void HttpConnection::on_dialed(Result<std::unique_ptr<Stream>> dialed) {
  if (!dialed) {
    exchange_->os_error = dialed.error().os_error;
    exchange_->proxy_failure = dialing_->take_proxy_failure();
    fail(dialed.error());
    return;
  }
  stream_ = std::move(dialed).value();
  dialing_.reset();
  idle_since_ = origin_.loop_.driver.now();
  if (auto added = origin_.loop_.driver.poller().add(stream_->fd(), stream_->wanted_events(true, false), *this);
      !added) {
    fail(added.error());
    return;
  }
  begin();
}

void HttpConnection::start(HttpExchange& exchange) {
  PEERCORE_ASSERT(stream_ != nullptr && exchange_ == nullptr);
  PEERCORE_ASSERT(leftover_.empty() && !write_error_);  // nothing of the last exchange may reach this one
  attach(exchange);
  begin();
}

void HttpConnection::attach(HttpExchange& exchange) noexcept {
  exchange_ = &exchange;
  if (exchange.lease != nullptr && exchange.lease->connection_ == nullptr) {
    lease_ = exchange.lease;
    lease_->connection_ = this;
  }
}

void HttpConnection::end_lease() {
  PEERCORE_ASSERT(lease_ != nullptr && lease_->connection_ == this);
  std::exchange(lease_, nullptr)->connection_ = nullptr;
  if (exchange_ == nullptr) {
    const Seconds now = origin_.loop_.driver.now();
    origin_.put_back(*this, !stale(now, false), now, keep_for_);
  }
}

void HttpConnection::begin() {
  if (exchange_->request.only_connect) {
    origin_.on_response(*this, true, keep_for_);
    return;
  }
  parser_.limit_body(exchange_->request.streaming ? kNoLimit : origin_.settings_.parser.body_bytes);
  parser_.expect(exchange_->request.head_method);
  decoder_.reset();
  reading_paused_ = false;
  HttpLoop& loop = origin_.loop_;
  if (loop.corked) {
    loop.unsent.push_back(this);
    if (loop.unsent.size() == HttpLoop::kMaxUnsent) {
      loop.uncork();  // this connection may have gone afterwards
      loop.cork();
    }
  } else {
    flush();
  }
}

// ---- writing

bool HttpConnection::flush() {
  if (stream_ == nullptr || write_error_ || exchange_ == nullptr) {
    return true;
  }
  HttpExchange& exchange = *exchange_;
  if (const auto& done_by = exchange.deadlines.done_by;
      !exchange.sent_ && done_by && *done_by <= origin_.loop_.driver.now()) {
    return true;  // its timer is due: a request that has timed out must not run
  }
  record_activity();
  const std::size_t before = exchange.unsent();
  while (exchange.unsent() > 0) {
    exchange.sent_ = true;
    const std::string_view first = exchange.request.bytes;
    const std::size_t of_first = std::min(exchange.written_, first.size());
    const Stream::Io io =
        stream_->write(first.substr(of_first), exchange.request.body.substr(exchange.written_ - of_first));
    if (io.kind == Kind::would_block) {
      break;
    }
    if (io.kind != Kind::done) {
      // The peer may have responded before it stopped reading: its response takes precedence.
      exchange.os_error = errno;
      write_error_ = stream_->error();
      read();
      return false;
    }
    exchange.written_ += io.bytes;
  }
  watch();
  if (before > 0 && exchange.unsent() == 0 && exchange.request.upload && !exchange.upload_ended_) {
    exchange.observer_->on_progress(exchange);
    return false;
  }
  return true;
}

void HttpConnection::watch() {
  const bool writing = exchange_ != nullptr && !write_error_ && (exchange_->unsent() > 0 || stream_->has_unsent());
  const std::uint32_t events = stream_->wanted_events(!reading_paused_, writing);
  Poller& poller = origin_.loop_.driver.poller();
  if (events == 0) {
    poller.remove(stream_->fd(), *this);  // or the end of the connection would be reported again and again
  } else if (!poller.modify(stream_->fd(), events, *this)) {
    // A set that refuses this as well has lost the descriptor: the next timeout ends the exchange.
    static_cast<void>(poller.add(stream_->fd(), events, *this));
  }
}

// ---- reading

void HttpConnection::on_ready(std::uint32_t events) {
  if (exchange_ == nullptr) {
    idle_event();
    return;
  }
  if ((events & kWritable) != 0 && !write_error_) {
    if (stream_->has_unsent() && stream_->flush().kind == Kind::failed) {
      write_error_ = stream_->error();
    } else if (exchange_->unsent() > 0) {
      if (!flush() || (events & ~kWritable) == 0) {
        return;
      }
    } else {
      watch();
    }
  }
  if ((events & ~kWritable) != 0 || write_error_.has_value() || stream_->has_buffered()) {
    read();
  }
}

void HttpConnection::idle_event() {
  const Stream::Io io = stream_->peek();
  if (io.kind != Kind::would_block) {
    origin_.on_ended_idle(*this, io.kind == Kind::done);
  }
}

bool HttpConnection::stale(Seconds now, bool repeatable) {
  const Seconds rested = now - idle_since_;
  const Seconds safe_for = keep_for_ < pool::PeerSlots::kForever ? keep_for_ : assumed_keep_alive_;
  if (!repeatable && (last_status_ >= kInternalServerError || rested >= safe_for)) {
    return true;
  }
  if (rested < kFresh && (repeatable || rested <= Seconds{})) {
    return false;
  }
  return stream_->peek().kind != Kind::would_block;
}

bool HttpConnection::is_long_idle(Seconds now) const noexcept { return now - idle_since_ >= assumed_keep_alive_; }

bool HttpConnection::waits_for_peer() const noexcept {
  if (reading_paused_ || !exchange_->sent_) {
    return false;
  }
  if (exchange_->unsent() > 0) {
    // A stream without a deadline would wait forever for a peer that begins its response and then freezes.
    return exchange_->request.streaming && exchange_->head_arrived_;
  }
  return !exchange_->request.upload || exchange_->upload_ended_;
}

// A FIN acknowledges all that the peer had received when it closed. A reset does not, and proves nothing.
bool HttpConnection::undelivered() const noexcept {
  return exchange_->written_ == 0 || (peer_closed_ && origin_.settings_of(*exchange_).target.unix_path.empty() &&
                                      platform::unacknowledged_bytes(stream_->fd()).value_or(0) >= exchange_->written_);
}

void HttpConnection::record_activity() noexcept {
  if (exchange_->deadlines.read_timeout) {
    exchange_->active_at_ = origin_.loop_.driver.now();
  }
}

// Lets a large streamed body be received straight into the observer's memory, which saves two copies.
void HttpConnection::request_stream_room() noexcept {
  HttpResponse& response = exchange_->response;
  const bool only_data_follows = parser_.data_ahead() >= kMaxUnread && decoder_ == nullptr && leftover_.empty();
  const bool all_taken = response.body.empty() && response.room.empty();
  if (only_data_follows && all_taken) {
    if (char* const room = exchange_->observer_->room_for_body(kMaxUnread)) {
      response.room = {room, kMaxUnread};
    }
  }
}

bool HttpConnection::gather() {
  HttpResponse& response = exchange_->response;
  const bool only_data_follows = exchange_->head_arrived_ && parser_.head().content_length && decoder_ == nullptr;
  const auto ahead = static_cast<std::size_t>(std::min(parser_.data_ahead(), kMaxGathered));
  if (!only_data_follows || ahead <= HttpLoop::kReadSize) {
    return false;
  }
  const std::string_view unread = response.content();
  const std::size_t size = unread.size() + ahead;
  if (size > response.room.size()) {
    char* const room = exchange_->observer_->room_for_body(size);
    if (room == nullptr) {
      return false;
    }
    std::ranges::copy(unread, room);
    response.room = {room, size};
    response.in_room = unread.size();
    response.body = std::string();
  }
  resume();
  return true;
}

// The rest of a body that has its own room goes there; everything else into the buffer that all share.
std::span<char> HttpConnection::read_buffer() const noexcept {
  const HttpResponse& response = exchange_->response;
  return leftover_.empty() && response.in_room < response.room.size()
             ? response.room.subspan(response.in_room)
             : std::span<char>(origin_.loop_.buffer.get(), HttpLoop::kReadSize);
}

void HttpConnection::read() {
  PEERCORE_ASSERT(stream_ != nullptr && exchange_ != nullptr);
  if (exchange_->request.streaming) {
    request_stream_room();
  }
  // The poller would say nothing of what TLS holds already.
  bool more = true;
  for (int reads = 0; more && !reading_paused_ && (reads < kMaxReads || stream_->has_buffered()); ++reads) {
    const std::span<char> into = read_buffer();
    const Stream::Io io = stream_->read(into.data(), into.size());
    switch (io.kind) {
      case Kind::done:
        record_activity();
        if (!feed({into.data(), io.bytes})) {
          return;
        }
        more = io.bytes == into.size() || stream_->has_buffered() || write_error_;
        break;
      case Kind::would_block:
        if (write_error_) {
          fail(*write_error_);
          return;
        }
        more = false;
        break;
      case Kind::closed:
        peer_closed();
        return;
      case Kind::failed:
        exchange_->os_error = errno;
        fail(stream_->error());
        return;
    }
  }
  watch();
  notify();
}

// False when this use of the connection is over, or the connection itself.
bool HttpConnection::feed(std::string_view bytes) {
  const bool kept = !leftover_.empty();
  if (kept) {
    leftover_.append(bytes);
    bytes = leftover_;
  }
  while (true) {
    const auto step = parser_.next(bytes);
    if (!step) {
      fail(step.error());
      return false;
    }
    switch (step.value().event) {
      case Event::head:
        if (!on_head()) {
          return false;
        }
        break;
      case Event::data:
        if (!on_data(step.value().data)) {
          return false;
        }
        break;
      case Event::complete:
        bytes.remove_prefix(step.value().consumed);
        on_complete(bytes.empty());
        return false;
      case Event::need_more:
        bytes.remove_prefix(step.value().consumed);
        // Moved to the front of the same buffer, or copied out of the shared one.
        kept ? leftover_.erase(0, leftover_.size() - bytes.size()) : leftover_.assign(bytes);
        return true;
    }
    bytes.remove_prefix(step.value().consumed);
  }
}

bool HttpConnection::on_head() {
  const ResponseHead& head = parser_.head();
  keep_for_ = keep_for(head);  // now: its fields are views of what has just been read
  const bool is_announced = keep_for_ < pool::PeerSlots::kForever;
  assumed_keep_alive_ = !is_announced && may_be_gunicorn(head) ? kGunicornKeepAlive : kAssumedKeepAlive;
  HttpResponse& response = exchange_->response;
  exchange_->head_arrived_ = true;
  if (exchange_->request.streaming) {
    exchange_->ended_at_ = origin_.loop_.driver.now();
  }
  if (exchange_->deadlines.head_suffices) {
    exchange_->deadlines.done_by.reset();  // its timer then only checks the read timeout
  }
  response.status = last_status_ = head.status;
  response.minor_version = head.minor_version;
  response.sets_cookie = !head.find("set-cookie").empty();
  response.reason = head.reason;
  const std::string_view fields = head.field_lines();
  response.fields = fields;
  response.content_type_size = head.content_type.size();
  response.content_type_at =
      head.content_type.empty() ? 0 : static_cast<std::size_t>(head.content_type.data() - fields.data());
  if (exchange_->request.decode && !head.content_encoding.empty() && ContentDecoder::supports(head.content_encoding)) {
    wire::http::DecoderLimits limits = origin_.settings_.decoder;
    if (exchange_->request.streaming) {
      limits.output_bytes = kNoLimit;
      limits.untaken_bytes = kMaxDecoded;
    } else if (head.status < kBadRequest) {  // an error's body is reported even if it breaks off
      limits.held_bytes = kMaxHeldGzip;
    }
    auto decoder = ContentDecoder::create(head.content_encoding, limits);
    if (!decoder) {
      fail(decoder.error());
      return false;
    }
    decoder_ = std::move(decoder).value();
  } else if (head.content_length && !exchange_->request.head_method) {
    const std::uint64_t most = exchange_->request.streaming ? kMaxUnread : kNoLimit;
    const auto size = static_cast<std::size_t>(std::min(*head.content_length, most));
    if (char* const room = size > HttpLoop::kReadSize ? exchange_->observer_->room_for_body(size) : nullptr) {
      response.room = {room, size};
      return true;
    }
    // The declared length is trusted only up to one read, so a false one costs little memory.
    response.body.reserve(std::min<std::uint64_t>(*head.content_length, HttpLoop::kReadSize));
  }
  return true;
}

bool HttpConnection::on_data(std::string_view data) {
  HttpResponse& response = exchange_->response;
  std::string& body = response.body;
  if (!response.room.empty()) {
    PEERCORE_ASSERT(data.size() <= response.room.size() - response.in_room);  // the parser stops at the length
    char* const end = response.room.data() + response.in_room;
    if (data.data() != end) {  // the part that came with the head
      std::copy(data.begin(), data.end(), end);
    }
    response.in_room += data.size();
  } else if (decoder_ == nullptr) {
    if (body.size() + data.size() > body.capacity() && parser_.head().content_length && !exchange_->request.streaming) {
      // More than one read has arrived: reserve the rest too, to avoid moving it.
      body.reserve(*parser_.head().content_length);
    } else if (exchange_->request.streaming && body.size() + data.size() > HttpLoop::kReadSize) {
      body.reserve(kMaxUnread + HttpLoop::kReadSize);  // the most that arrives before reading pauses
    }
    body.append(data);
  } else if (auto decoded = decoder_->feed(data, body); !decoded) {
    fail(decoded.error());
    return false;
  }
  const std::size_t max_unread = response.room.empty() ? kMaxUnread : response.room.size();
  reading_paused_ = exchange_->request.streaming && response.content().size() >= max_unread;
  return true;
}

// Observers of streams are notified once per loop iteration. Last, because they may end the exchange.
void HttpConnection::notify() noexcept {
  if (exchange_ != nullptr && exchange_->request.streaming && exchange_->head_arrived_) {
    exchange_->observer_->on_progress(*exchange_);
  }
}

void HttpConnection::resume() {
  if (std::exchange(reading_paused_, false)) {
    record_activity();
    watch();
    if (stream_->has_buffered()) {
      read();
    }
  }
}

// Some forward proxies, such as tinyproxy, serve one request per connection without saying `Connection: close`. They
// lose a second request, or relay it to the first one's server as it is, with the proxy's credentials.
bool HttpConnection::peer_keeps_it() const noexcept {
  const ResponseHead& head = parser_.head();
  return head.keep_alive && keep_for_ > Seconds{} &&
         (head.says_keep_alive || origin_.settings_of(*exchange_).target.forwarding_proxy() == nullptr);
}

void HttpConnection::on_complete(bool clean) {
  // Into its own room no more was read than belongs there: what follows would be taken for the next response.
  const Kind rest = exchange_->response.room.empty() ? Kind::would_block : stream_->peek().kind;
  clean = clean && rest != Kind::done;
  if (decoder_ != nullptr) {
    if (auto finished = decoder_->finish(exchange_->response.body); !finished) {
      fail(finished.error());
      return;
    }
    decoder_.reset();
  }
  leftover_.clear();
  leftover_.shrink_to_fit();  // an idle connection holds no buffer
  const bool all_sent = exchange_->unsent() == 0 && (!exchange_->request.upload || exchange_->upload_ended_);
  const bool reusable = clean && rest == Kind::would_block && all_sent && !write_error_ && peer_keeps_it() &&
                        !stream_->has_unsent() && !stream_->has_buffered() && last_status_ != kInternalServerError;
  origin_.counters_.unsolicited += clean ? 0U : 1U;
  if (reusable) {
    reading_paused_ = false;
    watch();
  }
  origin_.on_response(*this, reusable, keep_for_);
}

// ---- the end

void HttpConnection::peer_closed() {
  peer_closed_ = true;
  const auto ended = parser_.end_of_stream();
  if (!ended) {
    fail(ended.error());
  } else {
    on_complete(true);
  }
}

// By value: it may be the stream's own, which goes with the connection.
void HttpConnection::fail(Error error) { origin_.on_broken(*this, std::move(error), parser_.started()); }

}  // namespace peercore::net
