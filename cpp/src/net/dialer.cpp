#include "peercore/net/dialer.hpp"

#include <netinet/in.h>

#include <cerrno>
#include <utility>

#include "peercore/base/assert.hpp"
#include "peercore/net/local_stream.hpp"
#include "peercore/net/plain_stream.hpp"
#include "peercore/wire/http/url.hpp"

namespace peercore::net {
namespace {

enum Tag : std::uint64_t { deadline_tag, next_start_tag, delivery_tag };

}  // namespace

std::string DialTarget::text() const {
  if (!unix_path.empty()) {
    return unix_path.front() == '\0' ? "@" + unix_path.substr(1) : unix_path;
  }
  return wire::http::host_text(host) + ":" + std::to_string(port);
}

// State of a Dial  Waits for       Next, unless it fails or reaches its deadline
// resolving        `query_`        racing
// racing           `attempts_`     with the first that connects: `finish` without TLS, else tunnelling or handshaking
// tunnelling       `tunnel_`       handshaking
// handshaking      `handshaking_`  `finish`

class Dial::Attempt final : private Poller::Handler {
 public:
  Attempt(Dial& dial, std::size_t index) noexcept : dial_(dial), index_(index) {}
  Attempt(const Attempt&) = delete;
  Attempt& operator=(const Attempt&) = delete;
  ~Attempt() { stop_waiting(); }

  enum class State : unsigned char { connected, in_progress, failed };

  /// Opens a socket and starts connecting.
  State begin(const Address& address) {
    SystemCalls& calls = dial_.loop_.calls();
    is_tcp_ = address.family() != AF_UNIX;
    is_shortcut_ = dial_.is_shortcut(address);
    socket_.reset(calls.socket(address.family(), SOCK_STREAM, 0));
    if (!socket_.is_open()) {
      return fail(errno);
    }
    if (is_tcp_) {
      tune_tcp(calls, socket_.get());
    }
    if (calls.connect(socket_.get(), address.get(), address.size) == 0) {
      return check_ends();
    }
    // An interrupted connect continues asynchronously (POSIX).
    if (errno != EINPROGRESS && errno != EINTR) {
      return fail(errno);
    }
    auto added = dial_.loop_.poller().add(socket_.get(), kWritable, *this);
    waits_ = added.ok();
    return waits_ ? State::in_progress : fail(added.error().message());
  }

  /// Call when the socket is writable.
  State outcome() {
    stop_waiting();
    const int error = dial_.loop_.calls().socket_error(socket_.get());
    return error == 0 ? check_ends() : fail(error > 0 ? error : errno);
  }

  [[nodiscard]] const std::string& reason() const noexcept { return reason_; }
  [[nodiscard]] int os_error() const noexcept { return os_error_; }
  [[nodiscard]] FileDescriptor take_socket() noexcept { return std::move(socket_); }

 private:
  State check_ends() {
    if (is_tcp_ && dial_.loop_.calls().is_connected_to_itself(socket_.get()) == 1) {
      return fail(ECONNREFUSED);
    }
    // Any user can bind an abstract name, so check its owner.
    if (is_shortcut_ && dial_.loop_.calls().is_same_user(socket_.get()) != 1) {
      return fail("owned by another user");
    }
    return State::connected;
  }
  State fail(int os_error) {
    os_error_ = os_error;
    return fail(describe_errno(os_error));
  }
  State fail(std::string reason) {
    reason_ = std::move(reason);
    return State::failed;
  }
  void stop_waiting() noexcept {
    if (std::exchange(waits_, false)) {
      dial_.loop_.poller().remove(socket_.get(), *this);
    }
  }
  // This may destroy the attempt.
  void on_ready(std::uint32_t /*events*/) override { dial_.attempt_ready(index_); }

  Dial& dial_;
  std::size_t index_;
  FileDescriptor socket_;
  bool is_tcp_ = false;
  bool is_shortcut_ = false;
  bool waits_ = false;
  std::string reason_;
  int os_error_ = 0;
};

Dial::Dial(LoopDriver& loop, Resolver& resolver, DialTarget target, Done done)
    : loop_(loop), resolver_(resolver), target_(std::move(target)), done_(std::move(done)) {}

Dial::~Dial() {
  give_up();
  loop_.cancel(delivery_);
}

void Dial::start(Seconds deadline) {
  starting_ = true;
  deadline_ = loop_.schedule(deadline, *this, deadline_tag);
  if (loop_.forked()) {
    finish(Errc::forked);
  } else if (deadline <= loop_.now()) {
    finish(Error{Errc::connect_timeout, "the deadline passed before connecting to " + target_.text()});
  } else {
    find_addresses();
  }
  starting_ = false;
}

// ---- Addresses

void Dial::find_addresses() {
  PEERCORE_ASSERT(!target_.proxy || (target_.unix_path.empty() && !target_.shortcut));
  const std::string& host = target_.proxy ? target_.proxy->host : target_.host;
  const std::uint16_t port = target_.proxy ? target_.proxy->port : target_.port;
  if (!target_.unix_path.empty()) {
    auto address = Address::unix_socket(target_.unix_path);
    race_for(address ? Result<Resolver::Addresses>({address.value()}) : address.error());
  } else if (const auto known = resolver_.known(host, port)) {
    race_for(*known);
  } else {
    query_ =
        resolver_.ask(host, port, loop_.inbox(), [this](const Result<Resolver::Addresses>& found) { race_for(found); });
  }
}

void Dial::race_for(const Result<Resolver::Addresses>& found) {
  if (!found) {
    finish(found.error());
    return;
  }
  for (const Address& address : interleave_families(found.value(), target_.rotation)) {
    if (const auto shortcut = target_.shortcut ? address.shortcut() : std::nullopt) {
      addresses_.push_back(*shortcut);
    }
    addresses_.push_back(address);
  }
  attempts_.resize(addresses_.size());
  race_.emplace(addresses_.size());
  follow(race_->begin(loop_.now()));
}

// ---- Happy Eyeballs

void Dial::follow(const ConnectRace::Step& step) {
  if (step.failed) {
    finish(failed(reasons_, os_error_));
  } else if (step.start) {
    wait_for_next_start();
    begin_attempt(*step.start);
  }
}

void Dial::wait_for_next_start() {
  loop_.cancel(next_start_);
  if (const auto when = race_->next_start()) {
    next_start_ = loop_.schedule(*when, *this, next_start_tag);
  }
}

void Dial::begin_attempt(std::size_t index) {
  attempts_[index] = std::make_unique<Attempt>(*this, index);
  switch (attempts_[index]->begin(addresses_[index])) {
    case Attempt::State::connected:
      connected(index);
      break;
    case Attempt::State::failed:
      attempt_failed(index);
      break;
    case Attempt::State::in_progress:
      break;
  }
}

void Dial::attempt_ready(std::size_t index) {
  if (attempts_[index]->outcome() == Attempt::State::connected) {
    connected(index);
  } else {
    attempt_failed(index);
  }
}

void Dial::attempt_failed(std::size_t index) {
  if (!is_shortcut(addresses_[index])) {  // an internal detail
    reasons_ += (reasons_.empty() ? "" : "; ") + addresses_[index].text() + ": " + attempts_[index]->reason();
    os_error_ = attempts_[index]->os_error();
  }
  attempts_[index].reset();
  follow(race_->on_failed(index, loop_.now()));
}

void Dial::connected(std::size_t index) {
  race_->on_connected(index);
  loop_.cancel(next_start_);
  FileDescriptor socket = attempts_[index]->take_socket();
  attempts_.clear();
  if (is_shortcut(addresses_[index])) {
    finish(
        std::unique_ptr<Stream>(std::make_unique<LocalStream>(loop_, std::move(socket), LocalStream::Role::connected)));
  } else if (target_.has_tls()) {
    begin_tls(std::move(socket));
  } else {
    finish(std::unique_ptr<Stream>(std::make_unique<PlainStream>(loop_.calls(), std::move(socket))));
  }
}

// ---- TLS

void Dial::begin_tls(FileDescriptor socket) {
  const std::string name(wire::http::server_name_of(target_.server_name.empty() ? target_.host : target_.server_name));
  std::unique_ptr<TlsCodec> codec;
  if (target_.tls_codec) {
    codec = target_.tls_codec(name, loop_.tls_buffers());
  } else if (auto engine = TlsEngine::client(target_.tls, name, name + " at " + target_.text())) {
    codec = std::move(engine).value();
  } else {
    finish(engine.error());
    return;
  }
  handshaking_ = std::make_unique<TlsStream>(loop_.calls(), std::move(socket), std::move(codec), loop_.tls_buffers());
  if (auto added = loop_.poller().add(handshaking_->fd(), kReadable, *this); !added) {
    finish(failed(added.error().message()));
    return;
  }
  if (target_.proxy) {
    tunnel_ = std::make_unique<ProxyTunnel>(handshaking_->plain(), *target_.proxy, target_.text());
    step_tunnel();
  } else {
    step_handshake();
  }
}

void Dial::step_tunnel() {
  const Result<ProxyTunnel::Progress> progress = tunnel_->step();
  if (!progress) {
    finish(progress.error());
  } else if (progress.value() == ProxyTunnel::Progress::open) {
    tunnel_.reset();
    step_handshake();
  } else {
    wait_for(progress.value() == ProxyTunnel::Progress::writing ? kWritable : kReadable);
  }
}

void Dial::wait_for(std::uint32_t events) {
  if (auto done = loop_.poller().modify(handshaking_->fd(), events, *this); !done) {
    finish(failed(done.error().message()));
  }
}

void Dial::step_handshake() {
  const Stream::Io io = handshaking_->handshake();
  if (io.kind == Stream::Io::Kind::would_block) {
    wait_for(handshaking_->wanted_events(true, false));
    return;
  }
  leave_poller();
  if (io.kind == Stream::Io::Kind::done) {
    finish(std::unique_ptr<Stream>(std::move(handshaking_)));
    return;
  }
  Error error = handshaking_->error();
  if (error.code == Errc::connection_lost) {
    error = failed("during the TLS handshake: " + error.message());
  }
  finish(std::move(error));
}

void Dial::on_ready(std::uint32_t /*events*/) {
  if (tunnel_ != nullptr) {
    step_tunnel();
  } else {
    step_handshake();
  }
}

void Dial::leave_poller() noexcept {
  if (handshaking_ != nullptr) {
    loop_.poller().remove(handshaking_->fd(), *this);
  }
}

// ---- Completion

std::string Dial::destination() const {
  if (!target_.proxy) {
    return target_.text();
  }
  const std::string proxy = "the proxy at " + target_.proxy->text();
  return handshaking_ != nullptr ? target_.text() + " through " + proxy : proxy;
}

Error Dial::failed(const std::string& reasons, int os_error) const {
  return {Errc::connect_failed, "cannot connect to " + destination() + " (" + reasons + ")", os_error};
}

Error Dial::timeout() const {
  std::string stage = "looking up the name";
  if (tunnel_ != nullptr) {
    stage = "no response to CONNECT";
  } else if (handshaking_ != nullptr) {
    stage = "during the TLS handshake";
  } else if (race_) {
    stage = "no response from";
    for (std::size_t i = 0; i < addresses_.size(); ++i) {
      stage += race_->is_running(i) ? " " + addresses_[i].text() : "";
    }
    stage += reasons_.empty() ? "" : "; " + reasons_;
  }
  return {Errc::connect_timeout, "connecting to " + destination() + " took too long (" + stage + ")"};
}

void Dial::on_timer(Timer /*timer*/, std::uint64_t tag) {
  if (tag == delivery_tag) {
    const Done done = std::exchange(done_, nullptr);
    done(std::move(*early_));
  } else if (tag == deadline_tag) {
    finish(timeout());
  } else {
    follow(race_->on_time(loop_.now()));
  }
}

// Releases everything before calling `done`, which may destroy this.
void Dial::finish(Result<std::unique_ptr<Stream>> result) {
  if (!result && tunnel_ != nullptr) {
    proxy_failure_ = std::make_unique<ProxyFailure>(tunnel_->failure());
  } else if (!result && target_.proxy && handshaking_ == nullptr) {
    proxy_failure_ = std::make_unique<ProxyFailure>(ProxyFailure{.address = target_.proxy->text()});
  }
  give_up();
  if (starting_) {
    early_.emplace(std::move(result));
    delivery_ = loop_.schedule(loop_.now(), *this, delivery_tag);
    return;
  }
  const Done done = std::exchange(done_, nullptr);
  done(std::move(result));
}

void Dial::give_up() noexcept {
  loop_.cancel(deadline_);
  loop_.cancel(next_start_);
  query_ = {};
  leave_poller();
  tunnel_.reset();
  handshaking_.reset();
  attempts_.clear();
}

std::unique_ptr<Dial> Dialer::dial(DialTarget target, Seconds deadline, Dial::Done done) {
  std::unique_ptr<Dial> dial(new Dial(loop_, *resolver_, std::move(target), std::move(done)));
  dial->start(deadline);
  return dial;
}

}  // namespace peercore::net
