#include "peercore/node/relay.hpp"

#include <algorithm>
#include <utility>

#include "peercore/node/peer_id.hpp"

namespace peercore::node {
namespace {

using Kind = net::ByteStream::Io::Kind;

constexpr std::string_view kRequestPrefix = "peercore relay 1 ";
constexpr std::size_t kRequestBytes = kRequestPrefix.size() + kPeerIdDigits + 1;
constexpr std::size_t kBufferBytes = std::size_t{64} << 10U;
/// Per loop iteration, for fairness.
constexpr int kMaxReads = 8;

}  // namespace

std::string relay_request(std::string_view peer_id) { return std::string(kRequestPrefix).append(peer_id) + '\n'; }

/// A client's connection and, after its request, the one to the peer.
class Relay::Passage final : private net::TimerHeap::Handler {
 public:
  Passage(Relay& relay, std::uint64_t number, std::unique_ptr<net::ByteStream> caller)
      : relay_(relay), number_(number) {
    end_in(relay.config_.request_within);
    caller_.stream = std::move(caller);
  }
  Passage(const Passage&) = delete;
  Passage& operator=(const Passage&) = delete;
  ~Passage() {
    relay_.scheduler_.cancel(timer_);
    forget(caller_);
    forget(called_);
  }

  /// Here and below, false means that the passage is over and must be destroyed.
  [[nodiscard]] bool begin() { return watch(caller_, true, false); }

 private:
  struct Side final : net::ByteStream::Watcher {
    explicit Side(Passage& its) noexcept : passage(its) {}
    void on_ready(bool hung_up) override { passage.on_ready(*this, hung_up); }

    Passage& passage;
    std::unique_ptr<net::ByteStream> stream;
    bool watched = false;
    bool ended = false;    ///< its input has ended
    bool told = false;     ///< it has been shut down
    std::string unsent;    ///< the other side's bytes that it has not taken
    std::size_t sent = 0;  ///< of that

    [[nodiscard]] bool is_behind() const noexcept { return !unsent.empty() || stream->has_unsent(); }
  };

  void on_ready(Side& side, bool hung_up) {
    const bool goes_on = called_.stream == nullptr ? read_request() : carry_on(side, hung_up);
    if (!goes_on) {
      relay_.end(number_);
    }
  }

  // An early timer is rescheduled, which is cheaper than moving it for every read.
  void on_timer(net::Timer /*timer*/, std::uint64_t /*tag*/) override {
    if (relay_.scheduler_.now() < deadline_) {
      timer_ = relay_.scheduler_.schedule(deadline_, *this);
      return;
    }
    relay_.counters_.refused += called_.stream == nullptr ? 1U : 0U;
    relay_.end(number_);
  }

  void end_in(Seconds time) {
    deadline_ = relay_.scheduler_.now() + time;
    timer_ = relay_.scheduler_.schedule(deadline_, *this);
  }

  // ---- The request

  // Reads exactly the request: what follows is for the peer.
  [[nodiscard]] bool read_request() {
    char* const buffer = relay_.buffer_.data();
    const net::ByteStream::Io io = caller_.stream->read(buffer, kRequestBytes - request_.size());
    if (io.kind == Kind::would_block) {
      return true;
    }
    request_.append(buffer, io.kind == Kind::done ? io.bytes : 0);
    if (io.kind == Kind::done && request_.size() < kRequestBytes) {
      return true;
    }
    const std::string peer_id = request_.substr(std::min(kRequestPrefix.size(), request_.size()), kPeerIdDigits);
    const auto found = relay_.peers_.find(peer_id);
    if (found == relay_.peers_.end() || request_ != relay_request(peer_id)) {
      ++relay_.counters_.refused;
      return false;
    }
    relay_.waiting_.end(number_);
    forget(caller_);
    const Seconds by = relay_.scheduler_.now() + relay_.config_.request_within;
    relay_.scheduler_.cancel(timer_);  // the dial has its own
    dial_ = relay_.transport_->dial(found->second, peer_id, by, [this](auto stream) {
      if (!connected(std::move(stream))) {
        ++relay_.counters_.unreachable;
        relay_.end(number_);
      }
    });
    return true;
  }

  [[nodiscard]] bool connected(Result<std::unique_ptr<net::ByteStream>> stream) {
    if (!stream) {
      return false;
    }
    called_.stream = std::move(stream).value();
    ++relay_.counters_.opened;
    request_ = {};
    end_in(relay_.config_.max_idle);
    return settle();
  }

  // ---- Forwarding

  [[nodiscard]] bool carry_on(Side& side, bool hung_up) {
    Side& other = &side == &caller_ ? called_ : caller_;
    deadline_ = relay_.scheduler_.now() + relay_.config_.max_idle;
    if (!catch_up(side) || !pass_on(side, other)) {
      return false;
    }
    // Bytes buffered by TLS do not make the stream ready, so forward them now.
    if (other.stream->has_buffered() && !pass_on(other, side)) {
      return false;
    }
    if (hung_up && (side.ended || other.is_behind())) {
      forget(side);  // or it would be reported forever
    }
    return settle();
  }

  // Writes the backlog.
  [[nodiscard]] bool catch_up(Side& side) {
    if (side.stream->has_unsent() && side.stream->flush().kind == Kind::failed) {
      return false;
    }
    if (!side.unsent.empty() && !side.stream->has_unsent()) {
      const net::ByteStream::Io io = side.stream->write(std::string_view(side.unsent).substr(side.sent));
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
    for (int reads = 0; !from.ended && !to.is_behind() && (reads < kMaxReads || from.stream->has_buffered()); ++reads) {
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
      const net::ByteStream::Io written = to.stream->write(bytes);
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

  // Propagates half-closes and updates the watches.
  [[nodiscard]] bool settle() {
    for (const auto& [from, to] : {std::pair(&caller_, &called_), std::pair(&called_, &caller_)}) {
      if (from->ended && !to->is_behind() && !std::exchange(to->told, true)) {
        to->stream->shutdown();
      }
    }
    const bool over = caller_.ended && called_.ended && !caller_.is_behind() && !called_.is_behind();
    return !over && wait(caller_, called_) && wait(called_, caller_);
  }

  [[nodiscard]] static bool wait(Side& side, const Side& other) {
    const bool reading = !side.ended && !other.is_behind();
    const bool writing = side.is_behind();
    return (!reading && !writing && !side.watched) || watch(side, reading, writing);
  }

  [[nodiscard]] static bool watch(Side& side, bool reading, bool writing) {
    side.watched = true;
    return side.stream->watch(side, reading, writing).ok();
  }

  static void forget(Side& side) noexcept {
    if (std::exchange(side.watched, false)) {
      side.stream->unwatch();
    }
  }

  Relay& relay_;
  const std::uint64_t number_;
  Seconds deadline_{0};
  net::Timer timer_;
  std::string request_;
  Transport::Handle dial_;
  Side caller_{*this};
  Side called_{*this};
};

Relay::Relay(net::Scheduler& scheduler, std::unique_ptr<Transport> transport, const Config& config)
    : scheduler_(scheduler),
      transport_(std::move(transport)),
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
  auto listening =
      transport_->listen(at, [this](auto stream, const std::string& source) { accept(std::move(stream), source); });
  if (!listening) {
    return listening.error();
  }
  listeners_.push_back(std::move(listening.value().handle));
  return listening.value().endpoint;
}

Result<void> Relay::set_peer(const std::string& peer_id, const Endpoint& at) {
  if (auto valid = check_peer_id(peer_id); !valid) {
    return valid;
  }
  peers_[peer_id] = at;
  return {};
}

void Relay::accept(std::unique_ptr<net::ByteStream> stream, const std::string& source) {
  ++counters_.accepted;
  if (passages_.size() >= config_.max_passages) {
    ++counters_.refused;
    return;
  }
  const std::uint64_t number = ++last_number_;
  if (const auto too_many = waiting_.begin(number, source)) {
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
