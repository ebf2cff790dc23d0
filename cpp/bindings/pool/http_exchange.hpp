#pragma once

#include <memory>
#include <string>

#include "base/loop_io.hpp"
#include "base/python_api.hpp"
#include "base/wakeups.hpp"
#include "peercore/net/http_exchange.hpp"
#include "pool/http_peer.hpp"
#include "pool/pool_call.hpp"

namespace peercore::bindings {

/// One request as a Python awaitable that waits for the response.
///
/// Made by `new_exchange`; sent at its first step, like a coroutine, or by `start()`. While it is in flight it holds a
/// reference to itself. Thread safety: the GIL, on its loop's thread.
class Exchange final : private net::HttpExchange::Observer {
 public:
  /// Native code that waits for an exchange in place of a Task.
  class Listener {
   public:
    /// Called on the loop's thread while the exchange is `ready`, until `listener` is reset.
    virtual void on_ready(Exchange& exchange) noexcept = 0;

   protected:
    Listener() = default;
    Listener(const Listener&) = default;
    Listener& operator=(const Listener&) = default;
    ~Listener() = default;
  };

  Exchange(PyObject* self, std::shared_ptr<HttpPeer> peer, net::HttpRequest request, std::string target,
           double connect_timeout, double total_timeout);
  Exchange(const Exchange&) = delete;
  Exchange& operator=(const Exchange&) = delete;
  ~Exchange();

  /// False with a Python error set.
  [[nodiscard]] bool start();
  void cancel();
  /// The response is complete, or its head for `streaming`; or the request failed.
  [[nodiscard]] bool ready() const noexcept {
    return http_.done() || (http_.request.streaming && http_.head_arrived());
  }
  /// A future that is done at the next progress, or now with `at_once`. Null with a Python error set.
  [[nodiscard]] PyObject* progress(bool at_once);
  /// A future that is done the next time that all of an upload so far has been sent, or when the exchange is over. Null
  /// with a Python error set.
  [[nodiscard]] PyObject* drained();
  /// A future that is done when the exchange is over: complete, failed or cancelled. Null with a Python error set.
  [[nodiscard]] PyObject* ended();
  /// Completes the futures that are waited for, if any are. On its loop's thread.
  void wake() noexcept;
  /// A future for its result, in place of awaiting it: `callback` is called with that future when the
  /// exchange is done. Null with a Python error set.
  [[nodiscard]] PyObject* submit(PyObject* callback);
  /// The part of the body received since the last call: new bytes, or null with a Python error set.
  [[nodiscard]] PyObject* take();
  /// Lets the rest of a streamed body arrive in one bytes object, which `take` then returns without a copy.
  void gather();
  /// Whether that object is still being filled. Meanwhile, unread bytes do not count as progress.
  [[nodiscard]] bool is_gathering() const noexcept;
  void send(std::string_view bytes, bool last);

  [[nodiscard]] net::HttpExchange& http() noexcept { return http_; }
  [[nodiscard]] const net::HttpExchange& http() const noexcept { return http_; }
  [[nodiscard]] HttpPeer& peer() noexcept { return *peer_; }
  [[nodiscard]] const std::string& target() const noexcept { return target_; }
  [[nodiscard]] bool started() const noexcept { return stage_ != Stage::created; }
  [[nodiscard]] Seconds elapsed() const noexcept { return http_.elapsed(); }
  /// The time since `start`, which goes on after the exchange has ended.
  [[nodiscard]] Seconds age() const { return driver_ != nullptr ? driver_->now() - started_at_ : Seconds{}; }

  [[nodiscard]] int traverse(visitproc visit, void* arg) const;

  std::unique_ptr<PoolCall> call;  ///< null for an exchange that Python code makes itself
  Ref continuation;                ///< the Python coroutine that took over
  Ref future;                      ///< what the awaiting Task waits for
  Ref drain;                       ///< what the source of an upload waits for
  Ref end;                         ///< what the watcher of a stream waits for
  Wakeup submission;               ///< the callback and the future of `submit`
  Listener* listener = nullptr;    ///< not owned
  bool chunked = false;            ///< an upload of unknown length
  Ref body;                        ///< the bytes or the str that `HttpRequest::body` views
  std::string json;                ///< or else what it views, if the fast path has encoded the body
  Ref lease;                       ///< owns the HttpLease of `http`

 private:
  enum class Stage : std::uint8_t {
    created,    ///< until `start`, which leads to `in_flight`, or to `ended` if the peer has no origin
    in_flight,  ///< it owns a reference to `self_`, and `driver_` counts it; until it is done or cancelled
    ended,
  };

  void on_progress(net::HttpExchange& exchange) noexcept override;
  char* room_for_body(std::size_t size) noexcept override;
  /// `wake`, in the next iteration of its own loop. For other threads.
  void wake_on_own_loop() noexcept;
  [[nodiscard]] PyObject* wait_in(Ref& waiter, bool at_once);
  void release() noexcept;

  PyObject* self_;
  std::shared_ptr<HttpPeer> peer_;
  std::shared_ptr<LoopIo> driver_;
  net::HttpOrigin* origin_ = nullptr;
  net::HttpExchange http_;
  std::string target_;
  double connect_timeout_;
  double total_timeout_;
  Seconds started_at_{0.0};
  Ref large_body_;  // bytes that the body is received into
  bool is_gathering_ = false;
  Stage stage_ = Stage::created;
};

/// peercore._core.HttpExchange
struct ExchangeObject {
  PyObject_HEAD
  Exchange* exchange;
  PyObject* weak_references;

  int traverse(visitproc visit, void* arg) const { return exchange->traverse(visit, arg); }
  void clear() const;
  void destroy() const;
};

/// The Python object. New reference, or null with a Python error set.
[[nodiscard]] PyObject* new_exchange(std::shared_ptr<HttpPeer> peer, net::HttpRequest request, std::string target,
                                     double connect_timeout, double total_timeout);
[[nodiscard]] Exchange& exchange_of(PyObject* object) noexcept;

}  // namespace peercore::bindings
