#pragma once

#include <array>
#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "peercore/crypto/ed25519.hpp"
#include "peercore/link/context.hpp"
#include "peercore/link/link.hpp"
#include "peercore/link/session.hpp"

namespace peercore::link::testing {

/// A message that outlives its arrival.
struct Kept {
  MessageKind kind = MessageKind::one_way;
  std::uint64_t request_id = 0;
  std::string type;
  std::string payload;

  explicit Kept(const Message& message)
      : kind(message.kind), request_id(message.request_id), type(message.type), payload(message.payload) {}
  bool operator==(const Kept&) const = default;
};

/// A node without sockets that writes down what its links tell it. Its key, and with it who leads, comes from a seed.
class TestNode final : public Link::Observer {
 public:
  explicit TestNode(std::uint8_t seed, const Settings& settings = {}, std::uint32_t features = kFeatures)
      : identity_(make_identity(seed, features)), verifier_({seed, 1}), context_(identity_, verifier_, settings) {
    restart();
  }

  /// The process dies and comes back: a new session. Its links must be gone.
  void restart() {
    SessionId id{};
    id[0] = static_cast<std::uint8_t>(identity_.public_key()[0] | 1U);
    id[1] = ++lives_;
    begin_session(id);
  }
  void begin_session(const SessionId& id) { session_ = std::make_unique<Session>(context_, id); }

  /// Goes on with a new session, and hands out the old one.
  [[nodiscard]] std::unique_ptr<Session> replace_session() {
    std::unique_ptr<Session> old = std::move(session_);
    restart();
    return old;
  }

  [[nodiscard]] std::unique_ptr<Link> connect(crypto::LinkHandshake::Role role, Seconds now) {
    return std::make_unique<Link>(context_, *this, Link::Options{role, {}}, now);
  }

  Session* on_peer(Link& /*link*/, const crypto::LinkPeer& peer) override {
    peer_id = peer.peer_id;
    return refuses ? nullptr : session_.get();
  }
  void on_open(Link& /*link*/, bool restarted) override {
    ++opened;
    restarts += restarted ? 1 : 0;
  }
  void on_message(Link& /*link*/, const Message& message) override {
    if (keeps) {
      messages.emplace_back(message);
    }
    ++received;
  }
  void on_acknowledged(Link& /*link*/, Place up_to) override {
    acknowledged[static_cast<std::size_t>(up_to.lane)] = up_to.end;
  }
  void on_leaving(Link& /*link*/, Reason reason) override { leaving.push_back(reason); }

  [[nodiscard]] Session& session() noexcept { return *session_; }
  [[nodiscard]] Context& link_context() noexcept { return context_; }
  [[nodiscard]] const crypto::LinkIdentity& identity() const noexcept { return identity_; }
  [[nodiscard]] crypto::IdentityVerifier& verifier() noexcept { return verifier_; }

  bool refuses = false;
  bool keeps = true;
  std::string peer_id;
  std::vector<Kept> messages;
  std::uint64_t received = 0;
  std::array<std::uint64_t, kLanes> acknowledged{};
  std::vector<Reason> leaving;
  int opened = 0;
  int restarts = 0;

 private:
  static crypto::LinkIdentity make_identity(std::uint8_t number, std::uint32_t features) {
    crypto::Seed seed;
    seed.bytes[0] = number;
    crypto::Secret secret;
    secret.bytes[0] = number;
    return {crypto::KeyPair(seed), features, crypto::DhKeyPair(secret)};
  }

  crypto::LinkIdentity identity_;
  crypto::IdentityVerifier verifier_;
  Context context_;
  std::unique_ptr<Session> session_;
  std::uint8_t lives_ = 0;
};

/// Moves what one side has to say, at most one output's worth. False when there was nothing.
inline bool move(Link& from, Link& to, Seconds now) {
  const std::string_view output = from.output(now);
  if (output.empty() && !to.is_behind()) {
    return false;
  }
  static_cast<void>(to.receive(output, now));
  from.sent(output.size());
  return true;
}

/// Until both are quiet.
inline void exchange(Link& one, Link& other, Seconds now) {
  while (static_cast<int>(move(one, other, now)) + static_cast<int>(move(other, one, now)) > 0) {
  }
}

/// Two nodes with a connection between them that carries everything at once. `left` dials.
struct TestPair {
  explicit TestPair(const Settings& settings = {}, std::uint32_t right_features = kFeatures)
      : left(1, settings), right(2, settings, right_features) {
    connect();
  }

  void connect() {
    left_link = left.connect(crypto::LinkHandshake::Role::initiator, now);
    right_link = right.connect(crypto::LinkHandshake::Role::responder, now);
  }
  void disconnect() {
    left_link.reset();
    right_link.reset();
  }

  bool move(Link& from, Link& to) const { return testing::move(from, to, now); }
  /// Until both are quiet.
  void run() const { exchange(*left_link, *right_link, now); }

  TestNode left;
  TestNode right;
  std::unique_ptr<Link> left_link;
  std::unique_ptr<Link> right_link;
  Seconds now{1000.0};
};

[[nodiscard]] inline Message one_way(std::string_view type, std::string_view payload) {
  return {MessageKind::one_way, 0, type, payload};
}

}  // namespace peercore::link::testing
