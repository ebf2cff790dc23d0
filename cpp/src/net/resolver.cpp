#include "peercore/net/resolver.hpp"

#include <netdb.h>
#include <netinet/in.h>

#include <algorithm>
#include <cerrno>
#include <cstring>
#include <unordered_map>
#include <utility>

#include "peercore/base/mutex.hpp"

namespace peercore::net {
namespace {

using Addresses = Resolver::Addresses;

// Names are compared without regard to case (RFC 4343).
std::string lower(const std::string& host) {
  std::string name = host;
  std::transform(name.begin(), name.end(), name.begin(),
                 [](char c) { return c >= 'A' && c <= 'Z' ? static_cast<char>(c - 'A' + 'a') : c; });
  return name;
}

// The port is at the same place in both families.
static_assert(offsetof(sockaddr_in, sin_port) == offsetof(sockaddr_in6, sin6_port));

Result<Addresses> with_port(Result<Addresses> result, std::uint16_t port) {
  if (result) {
    const in_port_t number = htons(port);
    for (Address& address : result.value()) {
      std::memcpy(reinterpret_cast<char*>(&address.storage) + offsetof(sockaddr_in, sin_port), &number, sizeof number);
    }
  }
  return result;
}

Error not_found(const std::string& host, const std::string& reason) {
  return {Errc::host_not_found, "cannot find the host '" + host + "': " + reason};
}

}  // namespace

/// `result` belongs to the loop thread; the resolver's threads only pass the pointer on.
struct Resolver::Query::State {
  Callback result;
};

/// Shared with the lookup threads, which may outlive the resolver.
struct Resolver::Core {
  struct Waiter {
    std::uint16_t port;
    std::shared_ptr<Inbox> inbox;
    std::shared_ptr<Query::State> state;
  };
  struct Known {
    Result<Addresses> result;
    Seconds until;
  };

  const std::shared_ptr<BlockingPool> threads;
  const Clock& clock;
  const ResolverConfig config;
  const Lookup lookup;
  Mutex mutex;
  std::unordered_map<std::string, Known> names PEERCORE_GUARDED_BY(mutex);
  std::unordered_map<std::string, std::vector<Waiter>> waiting PEERCORE_GUARDED_BY(mutex);

  Core(std::shared_ptr<BlockingPool> threads_, const Clock& clock_, const ResolverConfig& config_, Lookup lookup_)
      : threads(std::move(threads_)), clock(clock_), config(config_), lookup(std::move(lookup_)) {}

  std::optional<Result<Addresses>> find(const std::string& name) PEERCORE_EXCLUDES(mutex);
  void keep(const std::string& name, const Result<Addresses>& result) PEERCORE_REQUIRES(mutex);
  void make_room() PEERCORE_REQUIRES(mutex);
  bool wait(const std::string& name, Waiter waiter, const std::shared_ptr<Core>& self) PEERCORE_EXCLUDES(mutex);
  void look_up(const std::string& name) PEERCORE_EXCLUDES(mutex);
  static void give(const Waiter& waiter, const Result<Addresses>& result);
};

std::optional<Result<Addresses>> Resolver::Core::find(const std::string& name) {
  const Seconds now = clock.monotonic();
  const MutexLock lock(mutex);
  const auto found = names.find(name);
  if (found == names.end() || found->second.until <= now) {
    return std::nullopt;
  }
  return found->second.result;
}

void Resolver::Core::make_room() {
  const auto first_to_end = std::min_element(
      names.begin(), names.end(), [](const auto& a, const auto& b) { return a.second.until < b.second.until; });
  if (first_to_end != names.end()) {
    names.erase(first_to_end);
  }
}

void Resolver::Core::keep(const std::string& name, const Result<Addresses>& result) {
  const Seconds ttl = result ? config.ttl : config.negative_ttl;
  if (ttl.count() <= 0 || config.max_names == 0) {
    return;
  }
  if (names.size() >= config.max_names && names.find(name) == names.end()) {
    make_room();
  }
  names.insert_or_assign(name, Known{result, clock.monotonic() + ttl});
}

// False if no lookup could be started.
bool Resolver::Core::wait(const std::string& name, Waiter waiter, const std::shared_ptr<Core>& self) {
  const MutexLock lock(mutex);
  const auto found = waiting.find(name);
  if (found != waiting.end()) {
    found->second.push_back(std::move(waiter));
    return true;
  }
  if (waiting.size() >= config.max_names || !threads->submit([self, name] { self->look_up(name); })) {
    return false;
  }
  waiting[name].push_back(std::move(waiter));
  return true;
}

void Resolver::Core::give(const Waiter& waiter, const Result<Addresses>& result) {
  waiter.inbox->post([state = waiter.state, result = with_port(result, waiter.port)] {
    if (state->result) {
      const Callback call = std::exchange(state->result, nullptr);
      call(result);
    }
  });
}

void Resolver::Core::look_up(const std::string& name) {
  Result<Addresses> result = lookup(name);
  if (result) {
    Addresses& addresses = result.value();
    addresses = interleave_families(addresses);
    addresses.resize(std::min(addresses.size(), config.max_addresses));
  }
  std::vector<Waiter> waiters;
  {
    const MutexLock lock(mutex);
    keep(name, result);
    waiters = std::move(waiting[name]);
    waiting.erase(name);
  }
  for (const Waiter& waiter : waiters) {
    give(waiter, result);
  }
}

// ---- Query

Resolver::Query::Query(std::shared_ptr<State> state) noexcept : state_(std::move(state)) {}

Resolver::Query& Resolver::Query::operator=(Query&& other) noexcept {
  if (this != &other) {
    if (state_ != nullptr) {
      state_->result = nullptr;
    }
    state_ = std::move(other.state_);
  }
  return *this;
}

Resolver::Query::~Query() {
  if (state_ != nullptr) {
    state_->result = nullptr;
  }
}

// ---- Resolver

Resolver::Resolver(std::shared_ptr<BlockingPool> threads, const Clock& clock, ResolverConfig config, Lookup lookup)
    : core_(std::make_shared<Core>(std::move(threads), clock, config, std::move(lookup))) {}

Resolver::~Resolver() {
  if (guard_.forked()) {
    // Its lock may be held forever in the child.
    leak_in_child(std::move(core_));
  }
}

std::shared_ptr<Resolver> Resolver::shared() {
  struct Shared {
    Mutex mutex;
    std::shared_ptr<Resolver> resolver PEERCORE_GUARDED_BY(mutex);
    SystemClock clock;
  };
  // Never destroyed, because the destruction order at exit is unspecified.
  static Shared* const state = new Shared;
  const std::shared_ptr<BlockingPool> threads = BlockingPool::shared();
  const MutexLock lock(state->mutex);
  // A fork or BlockingPool::close_shared replaces the threads.
  if (state->resolver == nullptr || state->resolver->guard_.forked() || state->resolver->core_->threads != threads) {
    state->resolver = std::make_shared<Resolver>(threads, state->clock);
  }
  return state->resolver;
}

std::optional<Result<Addresses>> Resolver::known(const std::string& host, std::uint16_t port) {
  if (const auto address = Address::numeric(host, port)) {
    return Result<Addresses>(Addresses{*address});
  }
  if (guard_.forked()) {
    return Result<Addresses>(Errc::forked);
  }
  auto found = core_->find(lower(host));
  if (found) {
    return with_port(std::move(*found), port);
  }
  return std::nullopt;
}

Resolver::Query Resolver::ask(const std::string& host, std::uint16_t port, const std::shared_ptr<Inbox>& inbox,
                              Callback result) {
  auto state = std::make_shared<Query::State>(Query::State{std::move(result)});
  const Core::Waiter waiter{port, inbox, state};
  if (auto at_once = known(host, port)) {
    Core::give(waiter, *at_once);
  } else if (!core_->wait(lower(host), waiter, core_)) {
    Core::give(waiter, not_found(host, "no thread is free to look it up"));
  }
  return Query(std::move(state));
}

void Resolver::forget() {
  if (!guard_.forked()) {
    const MutexLock lock(core_->mutex);
    core_->names.clear();
  }
}

Result<Addresses> Resolver::ask_system(const std::string& host) {
  if (host.find('\0') != std::string::npos) {
    return not_found(host.substr(0, host.find('\0')), "it contains a zero byte");
  }
  addrinfo hints{};
  hints.ai_family = AF_UNSPEC;
  hints.ai_socktype = SOCK_STREAM;
  addrinfo* found = nullptr;
  const int error = ::getaddrinfo(host.c_str(), nullptr, &hints, &found);
  if (error != 0) {
    return not_found(host, error == EAI_SYSTEM ? describe_errno(errno) : ::gai_strerror(error));
  }
  Addresses addresses;
  for (const addrinfo* one = found; one != nullptr; one = one->ai_next) {
    if (one->ai_family == AF_INET || one->ai_family == AF_INET6) {
      addresses.push_back(Address::copy_of(one->ai_addr, one->ai_addrlen));
    }
  }
  ::freeaddrinfo(found);
  if (addresses.empty()) {
    return not_found(host, "it has no address");
  }
  return addresses;
}

}  // namespace peercore::net
