#include "peercore/node/relay.hpp"

#include <sys/socket.h>

#include <algorithm>
#include <array>
#include <optional>
#include <utility>

#include "peercore/base/assert.hpp"
#include "peercore/base/hex.hpp"
#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/ed25519.hpp"
#include "peercore/crypto/link_identity.hpp"
#include "peercore/crypto/random.hpp"
#include "peercore/net/stream.hpp"
#include "peercore/node/peer_id.hpp"

namespace peercore::node {
namespace {

using Kind = net::ByteStream::Io::Kind;

// Every request has the same size, so that a relay that does not know it refuses at once.
constexpr std::string_view kRelay = "peercore relay 1 ";
constexpr std::string_view kLease = "peercore lease 1 ";
constexpr std::string_view kFetch = "peercore fetch 1 ";
constexpr std::string_view kWhere = "peercore where 1 ";
constexpr std::size_t kRequestBytes = kRelay.size() + kPeerIdDigits + 1;
// A proof is a public key, its signature, and the hash of the address by which the node knows the relay.
constexpr std::size_t kSignatureAt = sizeof(crypto::PublicKey);
constexpr std::size_t kNameAt = kSignatureAt + sizeof(crypto::Signature);
constexpr std::size_t kProofBytes = kNameAt + 32;
constexpr std::size_t kMaxReservationsPerPeer = 4;
constexpr Seconds kRateBurst{1.0};
/// How long a closed reservation says that its peer is gone. Later the peer may just as well be at another relay.
constexpr Seconds kGoneFor{10.0};
/// A relayed connection with a rate limit reads this much of its allowance at a time.
constexpr Seconds kSlice{0.05};
constexpr std::size_t kBufferBytes = std::size_t{64} << 10U;
/// Per loop iteration, for fairness.
constexpr int kMaxReads = 8;

std::optional<std::string> draw_token() {
  std::array<std::uint8_t, kPeerIdDigits / 2> bytes{};
  return crypto::draw_random(bytes) ? std::optional(to_hex(crypto::view_of(bytes))) : std::nullopt;
}

// Empty unless the stream is TCP.
std::string remote_address(const net::ByteStream& stream) {
  const auto* const socket = dynamic_cast<const net::Stream*>(&stream);
  net::Address address;
  address.size = sizeof address.storage;
  const bool known = socket != nullptr &&
                     ::getpeername(socket->fd(), reinterpret_cast<sockaddr*>(&address.storage), &address.size) == 0;
  return known && address.family() != AF_UNIX ? address.text() : std::string();
}

}  // namespace

std::string relay_request(std::string_view peer_id) { return std::string(kRelay).append(peer_id) + '\n'; }

/// A caller's connection and the one to its peer.
class Relay::RelayedConnection final : private net::TimerHeap::Handler {
 public:
  RelayedConnection(Relay& relay, std::uint64_t number, std::unique_ptr<net::ByteStream> caller)
      : relay_(relay), number_(number) {
    caller_.stream = std::move(caller);
  }
  RelayedConnection(const RelayedConnection&) = delete;
  RelayedConnection& operator=(const RelayedConnection&) = delete;
  ~RelayedConnection() {
    relay_.scheduler_.cancel(timer_);
    for (Side* const side : {&caller_, &called_}) {
      relay_.scheduler_.cancel(side->resume);
      forget(*side);
    }
    relay_.calls_.erase(token_);
    if (const auto count = relay_.connections_to_.find(holder_);
        count != relay_.connections_to_.end() && --count->second == 0) {
      relay_.connections_to_.erase(count);
    }
  }

  /// The peer through whose reservation it goes, or empty.
  [[nodiscard]] const std::string& holder() const noexcept { return holder_; }

  void dial(const Endpoint& to, const std::string& peer_id) {
    const Seconds by = relay_.scheduler_.now() + relay_.config_.request_within;
    dial_ = relay_.transport_->dial(to, peer_id, by,
                                    [this](auto stream) { connected(stream ? std::move(stream).value() : nullptr); });
  }

  /// Waits for a peer with a reservation to present `token`.
  void await_fetch(std::string token, const std::string& peer_id) {
    token_ = std::move(token);
    relay_.calls_[token_] = this;
    holder_ = peer_id;
    ++relay_.connections_to_[holder_];
    end_in(relay_.config_.request_within);
  }

  /// Null if the peer was not reached. May destroy the relayed connection.
  void connected(std::unique_ptr<net::ByteStream> stream) {
    relay_.calls_.erase(token_);
    called_.stream = std::move(stream);
    if (called_.stream != nullptr) {
      ++relay_.counters_.opened;
      end_in(relay_.config_.max_idle);
    }
    if (called_.stream == nullptr || !settle()) {
      end();
    }
  }

 private:
  struct Side final : net::ByteStream::Watcher, net::TimerHeap::Handler {
    explicit Side(RelayedConnection& its) noexcept : connection(its) {}
    void on_timer(net::Timer /*timer*/, std::uint64_t /*tag*/) override {
      paused = false;
      connection.on_ready(*this, false);
    }
    void on_ready(bool hung_up) override { connection.on_ready(*this, hung_up); }

    RelayedConnection& connection;
    std::unique_ptr<net::ByteStream> stream;
    bool watched = false;
    bool ended = false;    ///< its input has ended
    bool told = false;     ///< it has been shut down
    std::string unsent;    ///< the other side's bytes that it has not taken
    std::size_t sent = 0;  ///< of that
    bool paused = false;   ///< over the rate limit, until `resume`
    net::Timer resume;
    Seconds paid_until{0};  ///< when the rate limit has covered what was read

    [[nodiscard]] bool is_behind() const noexcept { return !unsent.empty() || stream->has_unsent(); }
  };

  void on_ready(Side& side, bool hung_up) {
    if (!carry_on(side, hung_up)) {
      end();
    }
  }

  // An early timer is rescheduled, which is cheaper than moving it for every read.
  void on_timer(net::Timer /*timer*/, std::uint64_t /*tag*/) override {
    if (relay_.scheduler_.now() < deadline_) {
      timer_ = relay_.scheduler_.schedule(deadline_, *this);
      return;
    }
    end();
  }

  void end_in(Seconds time) {
    relay_.scheduler_.cancel(timer_);
    deadline_ = relay_.scheduler_.now() + time;
    timer_ = relay_.scheduler_.schedule(deadline_, *this);
  }

  void end() {
    relay_.counters_.unreachable += called_.stream == nullptr ? 1U : 0U;
    relay_.connections_.erase(std::uint64_t{number_});
  }

  // ---- Forwarding. False means that the relayed connection is over.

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
    if (hung_up && (side.ended || side.paused || other.is_behind())) {
      forget(side);  // or it would be reported forever
    }
    if (!holder_.empty() && called_.ended) {
      end_in(relay_.config_.request_within);  // a caller that was turned away may not use up the peer's limit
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
    const double slice = relay_.config_.max_bytes_per_second * kSlice.count();
    const auto size = static_cast<std::size_t>(std::clamp(slice, 1.0, static_cast<double>(buffer.size())));
    for (int reads = 0; may_read(from, to) && (reads < kMaxReads || from.stream->has_buffered()); ++reads) {
      const auto [read, lent] = from.stream->lend(buffer.data(), size);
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
      charge(from, read.bytes);
      if (read.bytes < size && !from.stream->has_buffered()) {
        break;
      }
    }
    return true;
  }

  [[nodiscard]] static bool may_read(const Side& from, const Side& to) noexcept {
    return !from.ended && !from.paused && !to.is_behind();
  }

  void charge(Side& side, std::size_t bytes) {
    const Seconds now = relay_.scheduler_.now();
    const Seconds cost{static_cast<double>(bytes) / relay_.config_.max_bytes_per_second};
    side.paid_until = std::max(side.paid_until, now - kSlice) + cost;
    if (side.paid_until > now) {
      side.paused = true;
      side.resume = relay_.scheduler_.schedule(side.paid_until, side);
    }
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
    const bool reading = may_read(side, other);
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
  std::string token_;
  std::string holder_;
  Transport::Handle dial_;
  Side caller_{*this};
  Side called_{*this};
};

/// A connection that talks to the relay itself: until its request is read, or for as long as it holds a reservation.
class Relay::Client final : private net::ByteStream::Watcher, private net::TimerHeap::Handler {
 public:
  Client(Relay& relay, std::uint64_t number, std::unique_ptr<net::ByteStream> stream, std::string source)
      : relay_(relay), number_(number), stream_(std::move(stream)), source_(std::move(source)) {
    end_in(relay.config_.request_within);
  }
  Client(const Client&) = delete;
  Client& operator=(const Client&) = delete;
  ~Client() {
    relay_.scheduler_.cancel(timer_);
    if (stream_ != nullptr) {
      stream_->unwatch();
    }
    if (const auto held = relay_.reservations_.find(peer_id_); held != relay_.reservations_.end()) {
      if (std::erase(held->second, this) > 0 && held->second.empty()) {
        relay_.reservations_.erase(held);
      }
    }
  }

  /// Here and below, false means that the client must be ended.
  [[nodiscard]] bool begin(std::string_view begun, bool may_be_proxied) {
    input_ = begun;
    may_be_proxied_ = may_be_proxied;
    return stream_->watch(*this, true, false).ok();
  }
  /// Lines are short, so a client whose socket is full has stopped reading.
  [[nodiscard]] bool say(const std::string& line) { return stream_->write(line, "\n").bytes == line.size() + 1; }

  [[nodiscard]] std::uint64_t number() const noexcept { return number_; }
  [[nodiscard]] const std::string& peer_id() const noexcept { return peer_id_; }
  /// The hash of the relay's address, as the node signed it.
  [[nodiscard]] const std::string& name() const noexcept { return name_; }
  /// Whether it has got nothing that it asked for.
  [[nodiscard]] bool is_unserved() const noexcept { return state_ == State::request || state_ == State::proof; }

 private:
  enum class State : std::uint8_t {
    request,   ///< Its first line is being read. A lease leads to `proof`, and any other request to `served`.
    proof,     ///< It must sign the challenge to become `reserved`.
    reserved,  ///< It holds a reservation for as long as it keeps pinging.
    served,    ///< It was told its address, or its stream was handed over. More input ends it.
  };

  void on_ready(bool /*hung_up*/) override {
    if (!read()) {
      relay_.end_client(number_);
    }
  }
  void on_timer(net::Timer /*timer*/, std::uint64_t /*tag*/) override { relay_.end_client(number_); }

  void end_in(Seconds time) {
    relay_.scheduler_.cancel(timer_);
    timer_ = relay_.scheduler_.schedule(relay_.scheduler_.now() + time, *this);
  }

  // Never reads beyond a request: what follows may be for a peer.
  [[nodiscard]] bool read() {
    const std::size_t size = state_ == State::request ? kRequestBytes : kProofBytes;
    PEERCORE_ASSERT(stream_ != nullptr && input_.size() <= size);
    const net::ByteStream::Io io = stream_->read(relay_.buffer_.data(), size - input_.size());
    if (state_ == State::reserved && !may_be_proxied_ && (io.kind == Kind::closed || io.kind == Kind::failed)) {
      relay_.note_gone(peer_id_);
    }
    if (io.kind != Kind::done || state_ == State::served) {
      return io.kind == Kind::would_block;
    }
    if (state_ == State::reserved) {
      end_in(relay_.config_.max_reservation_silence);
      return say("pong");
    }
    if (input_.append(relay_.buffer_.data(), io.bytes).size() < size) {
      return true;
    }
    const std::string input = std::exchange(input_, {});
    return state_ == State::request ? on_request(input) : on_proof(input);
  }

  [[nodiscard]] bool on_request(const std::string& request) {
    const std::string argument = request.substr(kRelay.size(), kPeerIdDigits);
    if (!request.ends_with('\n')) {
      return false;
    }
    if (request.starts_with(kLease)) {
      return challenge(argument);
    }
    if (request.starts_with(kWhere)) {
      state_ = State::served;  // it stays open, so that the client's NAT keeps the mapping
      return say("from " + remote_address(*stream_));
    }
    if (request.starts_with(kRelay)) {
      relay_.open_connection(hand_over(), argument, source_);
    } else if (const auto call = relay_.calls_.find(argument);
               call != relay_.calls_.end() && request.starts_with(kFetch)) {
      call->second->connected(hand_over());
    }
    return false;
  }

  [[nodiscard]] std::unique_ptr<net::ByteStream> hand_over() {
    state_ = State::served;
    stream_->unwatch();
    return std::move(stream_);
  }

  [[nodiscard]] bool challenge(const std::string& peer_id) {
    const bool may_try = relay_.config_.allows || relay_.allowed_.contains(peer_id);
    const std::optional<std::string> token = may_try ? draw_token() : std::nullopt;
    if (!token) {
      return refuse();
    }
    state_ = State::proof;
    peer_id_ = peer_id;
    challenge_ = *token;
    return say("challenge " + challenge_);
  }

  [[nodiscard]] bool on_proof(std::string_view proof) {
    PEERCORE_ASSERT(state_ == State::proof && proof.size() == kProofBytes);
    crypto::PublicKey key{};
    std::copy_n(crypto::data_of(proof), key.size(), key.begin());
    name_ = proof.substr(kNameAt);
    const std::string message = std::string(kLease) + challenge_ + name_;
    if (crypto::peer_id_of(key) != peer_id_ ||
        !crypto::verify({crypto::view_of(key), message, proof.substr(kSignatureAt, kNameAt - kSignatureAt)}) ||
        (relay_.config_.allows && !relay_.config_.allows(peer_id_)) || !relay_.reserve(*this)) {
      return refuse();
    }
    state_ = State::reserved;
    end_in(relay_.config_.max_reservation_silence);
    return say("granted");
  }

  [[nodiscard]] bool refuse() {
    static_cast<void>(say("refused"));
    return false;
  }

  Relay& relay_;
  const std::uint64_t number_;
  std::unique_ptr<net::ByteStream> stream_;
  const std::string source_;
  State state_ = State::request;
  bool may_be_proxied_ = false;
  net::Timer timer_;
  std::string input_;
  std::string peer_id_;
  std::string challenge_;
  std::string name_;
};

Relay::Relay(net::Scheduler& scheduler, std::unique_ptr<Transport> transport, const Config& config)
    : scheduler_(scheduler),
      transport_(std::move(transport)),
      config_(config),
      waiting_(config.max_waiting, config.max_waiting_per_source),
      buffer_(kBufferBytes) {}

Relay::~Relay() {
  listeners_.clear();
  clients_.clear();
  connections_.clear();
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
  PEERCORE_RETURN_IF_ERROR(check_peer_id(peer_id));
  peers_[peer_id] = at;
  return {};
}

Result<void> Relay::allow(const std::string& peer_id) {
  PEERCORE_RETURN_IF_ERROR(check_peer_id(peer_id));
  allowed_.insert(peer_id);
  return {};
}

void Relay::revoke(const std::string& peer_id) {
  while (reservations_.contains(peer_id)) {
    end_client(reservations_.at(peer_id).front()->number());
  }
  if (connections_to_.contains(peer_id)) {
    std::erase_if(connections_, [&](const auto& each) { return each.second->holder() == peer_id; });
  }
}

void Relay::accept(std::unique_ptr<net::ByteStream> stream, const std::string& source, std::string_view begun,
                   bool may_be_proxied) {
  ++counters_.accepted;
  const std::uint64_t number = ++last_number_;
  if (const auto too_many = waiting_.begin(number, source)) {
    end_client(*too_many);
  }
  const auto& client = clients_[number] = std::make_unique<Client>(*this, number, std::move(stream), source);
  if (!client->begin(begun, may_be_proxied)) {
    end_client(number);
  }
}

void Relay::open_connection(std::unique_ptr<net::ByteStream> caller, const std::string& peer_id,
                            const std::string& source) {
  const auto held = reservations_.find(peer_id);
  const auto configured = peers_.find(peer_id);
  const bool reserved = held != reservations_.end();
  const std::size_t to_peer = connections_to_.contains(peer_id) ? connections_to_.at(peer_id) : 0;
  const bool has_room = connections_.size() < config_.max_connections &&
                        (!reserved || (to_peer < config_.max_connections_per_peer && admit(source)));
  const std::optional<std::string> token = reserved && has_room ? draw_token() : std::nullopt;
  if (!token && (reserved || !has_room || configured == peers_.end())) {
    ++counters_.refused;
    if (const auto gone = gone_until_.find(peer_id);
        !reserved && gone != gone_until_.end() && scheduler_.now() < gone->second) {
      static_cast<void>(caller->write({&kGoneByte, 1}));
    }
    return;
  }
  const std::uint64_t number = ++last_number_;
  const auto& connection = connections_[number] = std::make_unique<RelayedConnection>(*this, number, std::move(caller));
  if (!token) {
    connection->dial(configured->second, peer_id);
    return;
  }
  connection->await_fetch(*token, peer_id);
  if (Client& holder = *held->second.front(); !holder.say("call " + *token)) {
    end_client(holder.number());
    connection->connected(nullptr);
  }
}

// A token bucket for each source, as one time (GCRA). Full ones are dropped, which bounds the table.
bool Relay::admit(const std::string& source) {
  const Seconds now = scheduler_.now();
  if (now >= pruned_at_ + kRateBurst) {
    pruned_at_ = now;
    std::erase_if(sources_, [&](const auto& each) { return each.second <= now; });
  }
  Seconds& full_at = sources_[source];
  if (full_at >= now + kRateBurst) {
    return false;
  }
  full_at = std::max(full_at, now) + Seconds{1 / config_.max_connection_rate};
  return true;
}

// Another relay can pass this one's challenge on to a node, but gets a proof only for its own address. So a reservation
// replaces only one of the same name, and calls go to the oldest.
bool Relay::reserve(Client& client) {
  std::vector<Client*>& held = reservations_[client.peer_id()];
  const auto same =
      std::find_if(held.begin(), held.end(), [&](const Client* other) { return other->name() == client.name(); });
  if (same != held.end()) {
    end_client(std::exchange(*same, &client)->number());
  } else if (held.size() < kMaxReservationsPerPeer) {
    held.push_back(&client);
  } else {
    return false;
  }
  waiting_.end(client.number());
  return true;
}

void Relay::note_gone(const std::string& peer_id) {
  const Seconds now = scheduler_.now();
  std::erase_if(gone_until_, [&](const auto& each) { return each.second <= now; });
  gone_until_[peer_id] = now + kGoneFor;
}

void Relay::end_client(std::uint64_t number) {
  waiting_.end(number);
  if (const auto ended = clients_.extract(number)) {
    counters_.refused += ended.mapped()->is_unserved() ? 1U : 0U;
  }
}

}  // namespace peercore::node
