#pragma once

namespace peercore::net {

class HttpConnection;

/// One connection reserved for its holder's requests, one after the other. The first request takes it from the
/// pool, and it returns there when the lease ends. When it is gone, or busy with a request, the next request takes
/// another one from the pool. A request to another origin of the same loop ends the lease and begins one there.
///
/// Thread safety: that of its origin. Outlives the exchanges that it is given to.
class HttpLease {
 public:
  HttpLease() = default;
  HttpLease(const HttpLease&) = delete;
  HttpLease& operator=(const HttpLease&) = delete;
  ~HttpLease() { end(); }

  /// Returns the connection to the pool; a busy one returns after its response.
  void end();
  [[nodiscard]] HttpConnection* connection() const noexcept { return connection_; }

 private:
  friend class HttpConnection;

  HttpConnection* connection_ = nullptr;  ///< which knows of the lease and says when it goes
};

}  // namespace peercore::net
