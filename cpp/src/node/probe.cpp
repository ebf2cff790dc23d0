#include "peercore/node/probe.hpp"

#include <array>
#include <utility>

namespace peercore::node {

Probe::Probe(net::Scheduler& scheduler, Transport& transport, const crypto::LinkIdentity& identity,
             crypto::IdentityVerifier& verifier, Endpoint to, const std::string& peer_id, Seconds timeout, Done done)
    : scheduler_(scheduler),
      endpoint_(std::move(to)),
      handshake_(identity, verifier, {crypto::LinkHandshake::Role::initiator, peer_id, std::nullopt}),
      done_(std::move(done)),
      deadline_(scheduler.schedule(scheduler.now() + timeout, *this)),
      dial_(transport.dial(endpoint_, peer_id, scheduler.now() + timeout,
                           [this](auto stream) { on_connected(std::move(stream)); })) {}

Probe::~Probe() {
  scheduler_.cancel(deadline_);
  if (stream_ != nullptr) {
    stream_->unwatch();
  }
}

void Probe::on_connected(Result<std::unique_ptr<net::ByteStream>> stream) {
  if (!stream || !handshake_.start(unsent_)) {
    finish(std::nullopt);
    return;
  }
  stream_ = std::move(stream).value();
  connected_at_ = scheduler_.now();
  on_ready(false);
}

void Probe::on_ready(bool /*hung_up*/) {
  if (!exchange()) {
    finish(std::nullopt);
  } else if (handshake_.finished()) {
    finish(scheduler_.now() - connected_at_);
  }
}

bool Probe::exchange() {
  const net::ByteStream::Io written = unsent_.empty() ? stream_->flush() : stream_->write(unsent_);
  if (written.kind == net::ByteStream::Io::Kind::failed) {
    return false;
  }
  unsent_.erase(0, written.bytes);
  std::array<char, 512> buffer{};
  std::string last_message;  // never sent: the peer would move the session to this stream
  while (!handshake_.finished()) {
    const net::ByteStream::Io io = stream_->read(buffer.data(), buffer.size());
    if (io.kind == net::ByteStream::Io::Kind::would_block) {
      return static_cast<bool>(stream_->watch(*this, true, !unsent_.empty() || stream_->has_unsent()));
    }
    if (io.kind != net::ByteStream::Io::Kind::done || !handshake_.receive({buffer.data(), io.bytes}, last_message)) {
      return false;
    }
  }
  return true;
}

void Probe::finish(std::optional<Seconds> round_trip) { std::exchange(done_, nullptr)(round_trip); }

}  // namespace peercore::node
