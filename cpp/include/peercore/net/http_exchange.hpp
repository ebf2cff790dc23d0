#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>

#include "peercore/base/clock.hpp"
#include "peercore/base/errc.hpp"
#include "peercore/net/http_lease.hpp"
#include "peercore/net/proxy_tunnel.hpp"
#include "peercore/net/timer_heap.hpp"
#include "peercore/pool/peer_slots.hpp"

namespace peercore::net {

class HttpConnection;
class HttpOrigin;
struct HttpOriginSettings;

/// A serialized request, and how to treat its response.
struct HttpRequest {
  std::string bytes;          ///< the head, and the body unless it is in `body` or an `upload`
  std::string_view body;      ///< sent after `bytes`; its owner keeps it as long as the exchange
  bool head_method = false;   ///< HEAD: the response has no body, whatever its head says
  bool idempotent = false;    ///< may be sent again when a kept connection turns out to have died
  bool upload = false;        ///< the body follows part by part: `HttpOrigin::send`
  bool streaming = false;     ///< the observer is told of the head and of each part; unread parts pause reading
  bool decode = true;         ///< undo Content-Encoding
  bool only_connect = false;  ///< nothing is sent: done as soon as there is a connection
  /// Nothing is sent and nothing connects: it holds one of `max_connections` for another client until it is cancelled.
  /// `head_arrived` says that it has its slot.
  bool placeholder = false;
  /// A request that is not `idempotent` may take a connection that has been idle for long, which the peer may be about
  /// to close. It counts as `idempotent` only on such a connection.
  bool reuse_idle = false;
};

/// A response that owns its data: it outlives its connection.
struct HttpResponse {
  int status = 0;
  int minor_version = 1;
  bool sets_cookie = false;
  std::string reason;
  std::string fields;  ///< the lines as the peer sent them, with CRLF between them
  std::string body;    ///< all of it; with `streaming`, the part received and not taken yet
  /// Where it is instead when the observer gave room for it (`room_for_body`).
  std::span<char> room;
  std::size_t in_room = 0;  ///< bytes of it received

  [[nodiscard]] std::string_view content() const noexcept {
    return room.empty() ? std::string_view(body) : std::string_view(room.data(), in_room);
  }

  [[nodiscard]] std::string_view content_type() const noexcept {
    return std::string_view(fields).substr(content_type_at, content_type_size);
  }
  std::size_t content_type_at = 0;  ///< in `fields`
  std::size_t content_type_size = 0;
};

/// When `connect_by` passes before the request is on a connection, or `done_by` before the response is whole, the
/// exchange fails. Empty: no deadline.
struct HttpDeadlines {
  std::optional<Seconds> connect_by;
  std::optional<Seconds> done_by;
  /// How long making a connection may take, not counting the wait for a free slot.
  std::optional<Seconds> dial_timeout{};
  /// How long the peer may be silent once the request has been sent.
  std::optional<Seconds> read_timeout{};
  /// The response's head meets `done_by`, so the body may take any time. Needs a `read_timeout`.
  bool head_suffices = false;
};

/// One request and its response, from `HttpOrigin::submit` to the last call of its observer.
///
/// Thread safety: that of its origin. Owned by the caller, who keeps it in place until it is done or was cancelled.
class HttpExchange final : private TimerHeap::Handler {
 public:
  class Observer {
   public:
    /// The exchange made progress: its head has arrived or a part of its body (`streaming`), what was to be sent went
    /// out (`upload`), or it is done. May submit and cancel exchanges, this one too; must not throw.
    virtual void on_progress(HttpExchange& exchange) noexcept = 0;

    /// A body of `size` bytes follows, larger than one read: where to receive it, so that it need not be moved. It is
    /// the observer's, and stays until the exchange is over. Null: into `HttpResponse::body`, as all others.
    ///
    /// With `streaming`, the room is for the next `size` bytes of the body, and stays until `HttpOrigin::take_body`.
    virtual char* room_for_body(std::size_t /*size*/) noexcept { return nullptr; }

   protected:
    Observer() = default;
    Observer(const Observer&) = default;
    Observer& operator=(const Observer&) = default;
    ~Observer() = default;
  };

  HttpExchange(HttpRequest to_send, const HttpDeadlines& limits, Observer& observer)
      : request(std::move(to_send)), deadlines(limits), observer_(&observer) {}
  HttpExchange(const HttpExchange&) = delete;
  HttpExchange& operator=(const HttpExchange&) = delete;
  ~HttpExchange() = default;

  HttpRequest request;
  HttpDeadlines deadlines;
  HttpResponse response;
  std::optional<Error> error;   ///< why it failed, once done
  int os_error = 0;             ///< the `errno` behind `error`, or 0
  bool read_timed_out = false;  ///< `error` is that `read_timeout` has passed
  /// Set with `error` if no connection was made because of the proxy.
  std::unique_ptr<ProxyFailure> proxy_failure;
  HttpLease* lease = nullptr;  ///< whose connection it takes; null: any
  /// Those that the request was made for, if a peer's settings can change; null: the origin's. They outlive it.
  const HttpOriginSettings* settings = nullptr;

  [[nodiscard]] bool done() const noexcept { return state_ == State::done; }
  /// Waiting for a connection, or on one.
  [[nodiscard]] bool pending() const noexcept { return state_ == State::waiting || state_ == State::connected; }
  /// A byte of the request may have been sent, so a retry may execute it twice.
  [[nodiscard]] bool sent() const noexcept { return sent_ || sent_before_resend_; }
  [[nodiscard]] bool head_arrived() const noexcept { return head_arrived_; }
  /// Bytes of the request that are not with the operating system yet.
  [[nodiscard]] std::size_t unsent() const noexcept { return request.bytes.size() + request.body.size() - written_; }
  /// From `submit` to the end of the response; while a `streaming` one is still to come, to its head.
  [[nodiscard]] Seconds elapsed() const noexcept { return ended_at_ - submitted_at_; }

 private:
  friend class HttpConnection;
  friend class HttpOrigin;
  enum class State : std::uint8_t {
    fresh,      ///< Not submitted yet, or about to be resent because a reused connection broke.
    waiting,    ///< In the origin's wait queue as `waiter_`, until it is granted a connection.
    connected,  ///< It has `connection_`, which may still be dialling.
    done,       ///< Completed, failed or cancelled. It has no connection and no timer.
  };

  void on_timer(Timer timer, std::uint64_t tag) override;
  /// Resets it to be sent again.
  void rewind() noexcept;

  Observer* observer_;
  HttpOrigin* origin_ = nullptr;
  HttpConnection* connection_ = nullptr;
  pool::PeerSlots::WaiterId waiter_ = 0;
  Timer timer_;
  Seconds submitted_at_{0.0};
  Seconds ended_at_{0.0};
  Seconds active_at_{0.0};   // of the last read or write; kept only with a `read_timeout`
  std::size_t written_ = 0;  // of request.bytes and request.body
  State state_ = State::fresh;
  bool sent_ = false;                // on the present connection
  bool sent_before_resend_ = false;  // the peer may have received it on the connection that broke
  bool reused_ = false;              // on a connection that had served others
  bool resendable_ = false;          // may be sent again if that connection breaks, even if the peer has received it
  bool resent_ = false;              // the one transparent retry was used
  bool head_arrived_ = false;
  bool upload_ended_ = false;
};

}  // namespace peercore::net
