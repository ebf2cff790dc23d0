#include "peercore/net/listener.hpp"

#include <netinet/in.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

#include <cerrno>
#include <utility>

#include "peercore/net/local_stream.hpp"
#include "peercore/net/plain_stream.hpp"
#include "peercore/net/tls_stream.hpp"

namespace peercore::net {
namespace {

constexpr int kBacklog = 1024;

// The file of a Unix socket; empty for TCP and for abstract names, which have none.
std::string file_of(const Address& at) {
  const std::string text = at.family() == AF_UNIX ? at.text() : std::string();
  return text.starts_with('@') ? std::string() : text;
}

Error listen_error(const Address& at) {
  return {Errc::connect_failed, "cannot listen on " + at.text() + ": " + describe_errno(errno)};
}

}  // namespace

Result<std::unique_ptr<Listener>> Listener::open(LoopDriver& loop, const Address& at, Accepted accepted,
                                                 std::shared_ptr<TlsContext> tls) {
  return open(loop, at, std::move(accepted), std::move(tls), false);
}

Result<std::unique_ptr<Listener>> Listener::open(LoopDriver& loop, const Address& at, Accepted accepted,
                                                 std::shared_ptr<TlsContext> tls, bool is_shortcut) {
  std::unique_ptr<Listener> made(new Listener(loop, std::move(accepted), std::move(tls), is_shortcut));
  PEERCORE_RETURN_IF_ERROR(made->begin(at));
  return made;
}

Result<std::vector<std::unique_ptr<Listener>>> Listener::open_with_shortcut(LoopDriver& loop, const Address& at,
                                                                            Accepted accepted,
                                                                            std::shared_ptr<TlsContext> tls,
                                                                            bool wanted) {
  const bool both = wanted && tls == nullptr;
  auto first = open(loop, at, accepted, std::move(tls));
  if (!first) {
    return first.error();
  }
  std::vector<std::unique_ptr<Listener>> listeners;
  listeners.push_back(std::move(first).value());
  const Address where = listeners.front()->address();
  if (const auto shortcut = both ? where.shortcut() : std::nullopt) {
    auto beside = [where, accepted = std::move(accepted)](auto stream, const Address& /*from*/) {
      accepted(std::move(stream), where);
    };
    auto second = open(loop, *shortcut, std::move(beside), nullptr, true);
    if (second) {
      listeners.push_back(std::move(second).value());
    }
  }
  return listeners;
}

Listener::~Listener() {
  loop_.cancel(resume_);
  if (socket_.is_open()) {
    loop_.poller().remove(socket_.get(), *this);
  }
  // Another process may have taken the path over meanwhile.
  if (!path_.empty() && !guard_.forked() && identify(path_) == file_) {
    ::unlink(path_.c_str());
  }
}

Result<void> Listener::begin(const Address& at) {
  SystemCalls& calls = loop_.calls();
  socket_.reset(calls.socket(at.family(), SOCK_STREAM, 0));
  if (!socket_.is_open()) {
    return listen_error(at);
  }
  const bool tcp = at.family() != AF_UNIX;
  // SO_REUSEADDR lets a restarted node bind its port while old connections are in TIME_WAIT.
  if ((tcp && calls.setsockopt(socket_.get(), SOL_SOCKET, SO_REUSEADDR, 1) != 0) || !bind(at)) {
    return listen_error(at);
  }
  path_ = file_of(at);
  file_ = path_.empty() ? FileIdentity{} : identify(path_);
  socklen_t size = sizeof address_.storage;
  if (calls.listen(socket_.get(), kBacklog) != 0 ||
      calls.getsockname(socket_.get(), reinterpret_cast<sockaddr*>(&address_.storage), &size) != 0) {
    return listen_error(at);
  }
  address_.size = size;
  return loop_.poller().add(socket_.get(), kReadable, *this);
}

bool Listener::bind(const Address& at) {
  SystemCalls& calls = loop_.calls();
  if (calls.bind(socket_.get(), at.get(), at.size) == 0) {
    return true;
  }
  return errno == EADDRINUSE && is_abandoned(at) && ::unlink(file_of(at).c_str()) == 0 &&
         calls.bind(socket_.get(), at.get(), at.size) == 0;
}

// A killed process leaves its socket file behind. Only connecting shows whether it is stale.
bool Listener::is_abandoned(const Address& at) const {
  struct stat status{};
  const std::string path = file_of(at);
  bool abandoned = false;
  if (!path.empty() && ::lstat(path.c_str(), &status) == 0 && S_ISSOCK(status.st_mode)) {
    const FileDescriptor probe(loop_.calls().socket(AF_UNIX, SOCK_STREAM, 0));
    abandoned = probe.is_open() && loop_.calls().connect(probe.get(), at.get(), at.size) != 0 && errno == ECONNREFUSED;
  }
  errno = EADDRINUSE;
  return abandoned;
}

Listener::FileIdentity Listener::identify(const std::string& path) noexcept {
  struct stat status{};
  return ::lstat(path.c_str(), &status) == 0 ? FileIdentity{status.st_dev, status.st_ino} : FileIdentity{};
}

void Listener::on_ready(std::uint32_t /*events*/) {
  const std::weak_ptr<bool> alive = alive_;
  for (int taken = 0; taken < kMaxAtOnce && !alive.expired() && take_one(); ++taken) {
  }
}

// False when nothing can be accepted now.
bool Listener::take_one() {
  Address from;
  socklen_t size = sizeof from.storage;
  FileDescriptor socket(loop_.calls().accept(socket_.get(), reinterpret_cast<sockaddr*>(&from.storage), &size));
  if (!socket.is_open()) {
    if (errno == ECONNABORTED || errno == EINTR) {
      return true;  // that client has gone
    }
    if (const int number = errno; number != EAGAIN && number != EWOULDBLOCK) {
      loop_.report({address_.text(), number});
      pause();
    }
    return false;
  }
  from.size = size;
  if (address_.family() != AF_UNIX) {
    tune_tcp(loop_.calls(), socket.get());
  }
  std::unique_ptr<Stream> stream;
  if (is_shortcut_) {
    stream = std::make_unique<LocalStream>(loop_, std::move(socket), LocalStream::Role::accepted);
  } else if (tls_ == nullptr) {
    stream = std::make_unique<PlainStream>(loop_.calls(), std::move(socket));
  } else if (auto engine = TlsEngine::server(tls_)) {
    stream =
        std::make_unique<TlsStream>(loop_.calls(), std::move(socket), std::move(engine).value(), loop_.tls_buffers());
  } else {
    return true;  // no memory for this one
  }
  const Accepted accepted = accepted_;  // it may destroy this
  accepted(std::move(stream), from);
  return true;
}

// The socket stays readable while clients wait, so stop watching it, or the loop would spin.
void Listener::pause() {
  static_cast<void>(loop_.poller().modify(socket_.get(), 0, *this));
  loop_.cancel(resume_);
  resume_ = loop_.schedule(loop_.now() + kPause, *this);
}

void Listener::on_timer(Timer /*timer*/, std::uint64_t /*tag*/) {
  if (!loop_.poller().modify(socket_.get(), kReadable, *this)) {
    pause();
  }
}

}  // namespace peercore::net
