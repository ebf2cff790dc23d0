#include "peercore/node/relay.hpp"

#include <sys/epoll.h>

#include <algorithm>
#include <iterator>
#include <utility>

#include "peercore/node/peer_id.hpp"

namespace peercore::node {
namespace {

using Kind = net::Stream::Io::Kind;

constexpr std::string_view kGreeting = "peercore relay 1 ";
constexpr std::size_t kRequestBytes = kGreeting.size() + kPeerIdDigits + 1;
constexpr std::size_t kBufferBytes = std::size_t{64} << 10U;
/// Reads in one turn of the loop at most: others want their turn too.
constexpr int kMostReads = 8;

}  // namespace

std::string relay_request(std::string_view peer_id) {
  std::string request(kGreeting);
  request += peer_id;
  request += '\n';
  return request;
}

/// Two connections, and what goes from one to the other. First there is only the caller's.
class Relay::Passage final : private net::TimerHeap::Handler {
 public:
  Passage(Relay& relay, std::uint64_t number, std::unique_ptr<net::Stream> caller) : relay_(relay), number_(number) {
    end_in(relay.config_.request_within);
    caller_.stream = std::move(caller);
  }
  Passage(const Passage&) = delete;
  Passage& operator=(const Passage&) = delete;
  ~Passage() {
    relay_.loop_.cancel(timer_);
    forget(caller_);
    forget(called_);
  }

  /// False: it is over, destroy it. So for all that return bool here.
  [[nodiscard]] bool begin() { return watch(caller_, EPOLLIN); }

 private:
  struct Side final : net::Poller::Handler {
    explicit Side(Passage& its) noexcept : passage(its) {}
    void on_ready(std::uint32_t events) override { passage.on_ready(*this, events); }

    Passage& passage;
    std::unique_ptr<net::Stream> stream;
    bool watched = false;
    bool ended = false;    ///< nothing more comes from it
    bool told = false;     ///< that nothing more comes from the other one
    std::string unsent;    ///< what it has not taken yet of the other's
    std::size_t sent = 0;  ///< of that

    [[nodiscard]] bool is_behind() const noexcept { return !unsent.empty() || stream->has_unsent(); }
  };

  void on_ready(Side& side, std::uint32_t events) {
    const bool goes_on = called_.stream == nullptr ? read_request() : carry_on(side, events);
    if (!goes_on) {
      relay_.end(number_);
    }
  }

  // A timer that comes too early is set anew: cheaper than moving it with every byte.
  void on_timer(net::Timer /*timer*/, std::uint64_t /*tag*/) override {
    if (relay_.loop_.now() < deadline_) {
      timer_ = relay_.loop_.schedule(deadline_, *this);
      return;
    }
    relay_.counters_.refused += called_.stream == nullptr ? 1U : 0U;
    relay_.end(number_);
  }

  void end_in(Seconds time) {
    deadline_ = relay_.loop_.now() + time;
    timer_ = relay_.loop_.schedule(deadline_, *this);
  }

  // ---- who is wanted

  // Not a byte more than the request: what follows is for the peer.
  [[nodiscard]] bool read_request() {
    char* const buffer = relay_.buffer_.data();
    const net::Stream::Io io = caller_.stream->read(buffer, kRequestBytes - request_.size());
    if (io.kind == Kind::would_block) {
      return true;
    }
    request_.append(buffer, io.kind == Kind::done ? io.bytes : 0);
    if (io.kind == Kind::done && request_.size() < kRequestBytes) {
      return true;
    }
    const std::string peer_id = request_.substr(std::min(kGreeting.size(), request_.size()), kPeerIdDigits);
    const auto found = relay_.peers_.find(peer_id);
    if (found == relay_.peers_.end() || request_ != relay_request(peer_id)) {
      ++relay_.counters_.refused;
      return false;
    }
    relay_.waiting_.end(number_);
    forget(caller_);
    const Endpoint& at = found->second;
    const Seconds by = relay_.loop_.now() + relay_.config_.request_within;
    relay_.loop_.cancel(timer_);  // the dial has its own
    dial_ = relay_.dialer_.dial(at.target(), by, [this, relayed = at.relay](auto stream) {
      if (!connected(std::move(stream), relayed)) {
        ++relay_.counters_.unreachable;
        relay_.end(number_);
      }
    });
    return true;
  }

  [[nodiscard]] bool connected(Result<std::unique_ptr<net::Stream>> stream, bool relayed) {
    if (!stream) {
      return false;
    }
    called_.stream = std::move(stream).value();
    if (relayed) {
      const net::Stream::Io io = called_.stream->write(request_);
      if (io.kind != Kind::done || io.bytes != request_.size()) {
        return false;
      }
    }
    ++relay_.counters_.opened;
    request_ = {};
    end_in(relay_.config_.max_idle);
    return settle();
  }

  // ---- what they say

  [[nodiscard]] bool carry_on(Side& side, std::uint32_t events) {
    Side& other = &side == &caller_ ? called_ : caller_;
    deadline_ = relay_.loop_.now() + relay_.config_.max_idle;
    if (!catch_up(side) || !pass_on(side, other)) {
      return false;
    }
    // What TLS has read already waited for this side to take more, and the poller knows nothing of it.
    if (other.stream->has_buffered() && !pass_on(other, side)) {
      return false;
    }
    if ((events & (EPOLLHUP | EPOLLERR)) != 0 && (side.ended || other.is_behind())) {
      forget(side);  // it would be reported again and again
    }
    return settle();
  }

  // Writes what waited for room.
  [[nodiscard]] bool catch_up(Side& side) {
    if (side.stream->has_unsent() && side.stream->flush().kind == Kind::failed) {
      return false;
    }
    if (!side.unsent.empty() && !side.stream->has_unsent()) {
      const net::Stream::Io io = side.stream->write(std::string_view(side.unsent).substr(side.sent));
      side.sent += io.kind == Kind::done ? io.bytes : 0;
      if (side.sent == side.unsent.size()) {
        side.unsent.clear();
        side.unsent.shrink_to_fit();
        side.sent = 0;
      }
      return io.kind != Kind::failed;
    }
    return true;
  }

  [[nodiscard]] bool pass_on(Side& from, Side& to) {
    std::vector<char>& buffer = relay_.buffer_;
    for (int reads = 0; !from.ended && !to.is_behind() && (reads < kMostReads || from.stream->has_buffered());
         ++reads) {
      const auto [read, lent] = from.stream->lend(buffer.data(), buffer.size());
      if (read.kind == Kind::would_block) {
        break;
      }
      from.ended = read.kind == Kind::closed;
      if (read.kind == Kind::failed) {
        return false;
      }
      if (from.ended) {
        break;
      }
      const std::string_view bytes(lent, read.bytes);
      relay_.counters_.bytes += bytes.size();
      const net::Stream::Io written = to.stream->write(bytes);
      if (written.kind == Kind::failed) {
        return false;
      }
      to.unsent = bytes.substr(written.kind == Kind::done ? written.bytes : 0);
      from.stream->give_back();
      if (read.bytes < buffer.size() && !from.stream->has_buffered()) {
        break;
      }
    }
    return true;
  }

  // Passes on that one has ended, and waits for what can go on.
  [[nodiscard]] bool settle() {
    for (const auto& [from, to] : {std::pair(&caller_, &called_), std::pair(&called_, &caller_)}) {
      if (from->ended && !to->is_behind() && !std::exchange(to->told, true)) {
        to->stream->shutdown();
      }
    }
    const bool over = caller_.ended && called_.ended && !caller_.is_behind() && !called_.is_behind();
    return !over && wait(caller_, called_) && wait(called_, caller_);
  }

  [[nodiscard]] bool wait(Side& side, const Side& other) {
    const bool reading = !side.ended && !other.is_behind();
    const bool writing = side.is_behind();
    if (reading || writing) {
      return watch(side, side.stream->wanted_events(reading, writing));
    }
    return !side.watched || watch(side, 0);
  }

  [[nodiscard]] bool watch(Side& side, std::uint32_t events) {
    net::Poller& poller = relay_.loop_.poller();
    const int fd = side.stream->fd();
    const bool watched = std::exchange(side.watched, true);
    return (watched ? poller.modify(fd, events, side) : poller.add(fd, events, side)).ok();
  }

  void forget(Side& side) noexcept {
    if (std::exchange(side.watched, false)) {
      relay_.loop_.poller().remove(side.stream->fd(), side);
    }
  }

  Relay& relay_;
  const std::uint64_t number_;
  Seconds deadline_{0};
  net::Timer timer_;
  std::string request_;
  std::unique_ptr<net::Dial> dial_;
  Side caller_{*this};
  Side called_{*this};
};

Relay::Relay(net::LoopDriver& loop, net::Dialer dialer, const Config& config)
    : loop_(loop),
      dialer_(std::move(dialer)),
      config_(config),
      waiting_(config.max_waiting, config.max_waiting_per_source),
      buffer_(kBufferBytes) {}

Relay::~Relay() {
  listeners_.clear();
  passages_.clear();
}

Result<Endpoint> Relay::listen(const Endpoint& at) {
  if (at.tls || at.relay) {
    return Error{Errc::invalid_argument, "a relay listens on tcp:// or unix://, not on " + at.text()};
  }
  const auto address = at.address();
  if (!address) {
    return address.error();
  }
  auto opened = net::Listener::open_with_shortcut(
      loop_, address.value(),
      [this](std::unique_ptr<net::Stream> stream, const net::Address& from) { accept(std::move(stream), from); });
  if (!opened) {
    return opened.error();
  }
  const Endpoint where = Endpoint::of(opened.value().front()->address());
  std::move(opened.value().begin(), opened.value().end(), std::back_inserter(listeners_));
  return where;
}

Result<void> Relay::set_peer(const std::string& peer_id, const Endpoint& at) {
  if (auto valid = check_peer_id(peer_id); !valid) {
    return valid;
  }
  peers_[peer_id] = at;
  return {};
}

void Relay::accept(std::unique_ptr<net::Stream> stream, const net::Address& from) {
  ++counters_.accepted;
  if (passages_.size() >= config_.max_passages) {
    ++counters_.refused;
    return;
  }
  const std::uint64_t number = ++last_number_;
  if (const auto too_many = waiting_.begin(number, source_of(from))) {
    ++counters_.refused;
    end(*too_many);
  }
  auto& passage = passages_[number] = std::make_unique<Passage>(*this, number, std::move(stream));
  if (!passage->begin()) {
    end(number);
  }
}

void Relay::end(std::uint64_t passage) {
  waiting_.end(passage);
  passages_.erase(passage);
}

}  // namespace peercore::node
