#pragma once

#include <memory>
#include <string>

#include "base/loop_io.hpp"
#include "base/native_method.hpp"
#include "base/python_api.hpp"
#include "base/wakeups.hpp"
#include "peercore/net/http_exchange.hpp"
#include "peercore/pool/circuit_breaker.hpp"
#include "pool/http_peer.hpp"

namespace peercore::bindings {

/// What a call of `PooledConnectionManager.request`, `get` or `post` needs once its first attempt is over. All
/// references are the exchange's own.
struct PoolCall {
  Ref manager;
  Ref peer;             ///< an HttpPeer, which has the breaker and the metrics
  pool::Permit permit;  ///< the breaker's
  /// Method, path and keywords as the caller gave them, to begin again from in Python.
  Ref method;
  Ref path;
  Ref options;
};

/// One request on its way, for Python: an awaitable that waits for its answer.
///
/// Made by `new_exchange`, sent at the first step (never before, contract/general G2) or by `start()`. While it is
/// under way the driver holds a reference to it. Thread safety: the GIL, on its loop's thread.
class Exchange final : private net::HttpExchange::Observer {
 public:
  Exchange(PyObject* self, std::shared_ptr<HttpPeer> peer, net::HttpRequest request, std::string target,
           double connect_timeout, double total_timeout);
  Exchange(const Exchange&) = delete;
  Exchange& operator=(const Exchange&) = delete;
  ~Exchange();

  /// False with a Python error set.
  [[nodiscard]] bool start();
  void cancel();
  /// The answer is whole, or as far as `streaming` waits for; or it failed.
  [[nodiscard]] bool ready() const noexcept {
    return http_.done() || (http_.request.streaming && http_.head_arrived());
  }
  /// A future that is done at the next progress, or now if there is something already. Null with a Python error set.
  [[nodiscard]] PyObject* progress(bool anything);
  /// A future that is done the next time that all of an upload so far has been sent, or when the exchange is over. Null
  /// with a Python error set.
  [[nodiscard]] PyObject* drained();
  /// Completes the futures that are waited for, if any are. On its loop's thread.
  void wake() noexcept;
  /// A future for its result, in place of awaiting it: `told` is called with that once the answer is whole, or it
  /// failed. Null with a Python error set.
  [[nodiscard]] PyObject* submit(PyObject* told);
  /// What has come of the body and was not taken yet: new bytes, or null with a Python error set.
  [[nodiscard]] PyObject* take();
  void send(std::string_view bytes, bool last);

  [[nodiscard]] net::HttpExchange& http() noexcept { return http_; }
  [[nodiscard]] const net::HttpExchange& http() const noexcept { return http_; }
  [[nodiscard]] HttpPeer& peer() noexcept { return *peer_; }
  [[nodiscard]] const std::string& target() const noexcept { return target_; }
  [[nodiscard]] bool started() const noexcept { return started_; }
  [[nodiscard]] Seconds elapsed() const noexcept { return http_.elapsed(); }
  [[nodiscard]] bool chunked() const noexcept { return chunked_; }
  void set_chunked() noexcept { chunked_ = true; }

  [[nodiscard]] int traverse(visitproc visit, void* arg) const;

  std::unique_ptr<PoolCall> call;  ///< null for an exchange that Python code makes itself
  Ref continuation;                ///< the Python coroutine that took over
  Ref future;                      ///< what the awaiting Task waits for
  Ref drain;                       ///< what the source of an upload waits for
  Wakeup submission;               ///< or what is called with the future of its result
  bool step_directly = false;      ///< HttpPeerObject's
  Seconds receive_spin{0.0};       ///< HttpPeerObject's
  Ref body;                        ///< the bytes that `HttpRequest::body` views
  Ref lease;                       ///< what has the HttpLease of `http`

 private:
  void on_progress(net::HttpExchange& exchange) noexcept override;
  char* room_for_body(std::size_t size) noexcept override;
  /// `wake`, in the next turn of the loop that this belongs to. For other threads.
  void wake_on_own_loop() noexcept;
  [[nodiscard]] PyObject* wait_in(Ref& place, bool at_once);
  void hold() noexcept;
  void release() noexcept;

  PyObject* self_;
  std::shared_ptr<HttpPeer> peer_;
  std::shared_ptr<LoopIo> driver_;
  net::HttpOrigin* origin_ = nullptr;
  net::HttpExchange http_;
  std::string target_;
  double connect_timeout_;
  double total_timeout_;
  Ref large_body_;  // bytes that the answer is received into
  bool started_ = false;
  bool held_ = false;  // the driver's reference to `self_`
  bool chunked_ = false;
};

/// The Python object. New reference, or null with a Python error set.
[[nodiscard]] PyObject* new_exchange(std::shared_ptr<HttpPeer> peer, net::HttpRequest request, std::string target,
                                     double connect_timeout, double total_timeout);
[[nodiscard]] Exchange& exchange_of(PyObject* object) noexcept;
[[nodiscard]] PyTypeObject* exchange_type() noexcept;

/// How an exchange with a `call` ends when stepped after its answer has come: `returned`, `raised`, or `delegate` when
/// Python has to take over (`continue_call`).
[[nodiscard]] Step finish_call(Exchange& exchange, PyObject** result);
/// The coroutine that goes on with a call where the native path ends. New reference, or null with an error set.
[[nodiscard]] PyObject* continue_call(PyObject* exchange);

}  // namespace peercore::bindings
