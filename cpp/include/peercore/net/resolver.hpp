#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "peercore/base/clock.hpp"
#include "peercore/base/result.hpp"
#include "peercore/net/address.hpp"
#include "peercore/net/blocking_pool.hpp"
#include "peercore/net/fork_guard.hpp"
#include "peercore/net/inbox.hpp"

namespace peercore::net {

struct ResolverConfig {
  /// The cache lifetime. getaddrinfo reports no TTL; 10 s, as in aiohttp, finds a moved service soon.
  Seconds ttl{10.0};
  /// The same for failures: long enough for concurrent callers to share one.
  Seconds negative_ttl{1.0};
  /// The limit on cached names, and again on pending lookups. The entry that expires first is evicted.
  std::size_t max_names = 1024;
  /// Further addresses of a name are ignored.
  std::size_t max_addresses = 32;

  friend bool operator==(const ResolverConfig&, const ResolverConfig&) = default;
};

/// A caching, non-blocking resolver: getaddrinfo on a BlockingPool, once for concurrent queries of a name. Addresses
/// are in RFC 6724 order with the families interleaved.
///
/// Thread-safe. Lock order: its own, then BlockingPool's; no callback runs under either. In a forked child it returns
/// Errc::forked, and `shared` creates a new one.
class Resolver {
 public:
  using Addresses = std::vector<Address>;
  /// Called on the loop thread. Must not throw.
  using Callback = std::function<void(const Result<Addresses>&)>;
  /// A blocking lookup; ports in the result are ignored. Tests replace it.
  using Lookup = std::function<Result<Addresses>(const std::string& host)>;

  /// A pending query. Destroying it on the loop thread cancels the callback; do so before the inbox is closed.
  class Query {
   public:
    Query() = default;
    Query(Query&&) = default;
    Query& operator=(Query&& other) noexcept;
    Query(const Query&) = delete;
    Query& operator=(const Query&) = delete;
    ~Query();

   private:
    friend class Resolver;
    struct State;
    explicit Query(std::shared_ptr<State> state) noexcept;
    std::shared_ptr<State> state_;
  };

  /// The process-wide resolver, created on first use.
  [[nodiscard]] static std::shared_ptr<Resolver> shared();

  /// `clock` outlives the resolver and every lookup that has begun; it is read on other threads.
  Resolver(std::shared_ptr<BlockingPool> threads, const Clock& clock, ResolverConfig config = {},
           Lookup lookup = ask_system);
  ~Resolver();

  /// The result for a numeric or cached host. Errors: Errc::host_not_found, Errc::forked.
  [[nodiscard]] std::optional<Result<Addresses>> known(const std::string& host, std::uint16_t port);
  /// Posts the result to `inbox`. Errc::host_not_found with the system's reason.
  [[nodiscard]] Query ask(const std::string& host, std::uint16_t port, const std::shared_ptr<Inbox>& inbox,
                          Callback callback);
  /// Clears the cache.
  void forget();

  /// getaddrinfo for TCP. Blocks.
  [[nodiscard]] static Result<Addresses> ask_system(const std::string& host);

 private:
  struct Core;

  ForkGuard guard_;
  std::shared_ptr<Core> core_;
};

}  // namespace peercore::net
