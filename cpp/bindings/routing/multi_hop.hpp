#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/python_api.hpp"
#include "peercore/net/fork_guard.hpp"
#include "peercore/routing/forwarding.hpp"

namespace peercore::bindings {

/// The fields of an incoming message that the duplicate check needs. Borrowed; null where missing.
struct HopParts {
  explicit HopParts(PyObject* message);

  PyObject* id = nullptr;
  PyObject* forward = nullptr;  ///< null unless it is a dict
};

/// A message that points into Python objects. Valid until Python code runs (a clock callable too), or the next `read`.
struct ReadMessage : routing::HopMessage {
  std::string spill;  ///< holds a payload that is too large for the shared buffer
};

/// peercore._core.HopForwarding: a node's forwarding, for MultiHopRouter. Thread safety: the GIL.
class HopForwarding {
 public:
  /// `clock`: epoch seconds for everything, or None for the machine's clocks.
  HopForwarding(std::string own_id, const routing::ForwardingConfig& config, Ref clock, std::size_t max_payload_bytes);

  [[nodiscard]] routing::Moment now() const;
  /// A cheaper `now` for incoming messages, at most one kernel tick late.
  [[nodiscard]] routing::Moment received_at() const;
  /// In a forked child this first draws a new key, so that the parent's message ids are not repeated.
  [[nodiscard]] routing::Forwarding& core() {
    if (guard_.forked()) [[unlikely]] {
      rekey();
    }
    return core_;
  }

  struct Submitted {
    std::string_view id;       ///< valid until the core changes
    std::string_view refusal;  ///< empty, or "no_route", "queue_full", "ttl", "malformed" or "too_large"
  };
  /// Queues a message of this node's application. Nothing, with a Python error set, if the payload is not JSON.
  [[nodiscard]] std::optional<Submitted> submit(std::string_view destination, PyObject* payload, std::int64_t ttl_s,
                                                bool confirm);

  /// Whether this id has been seen; if so, counts a duplicate.
  [[nodiscard]] bool drops_as_duplicate(std::string_view id) noexcept {
    const bool seen = core_.seen(id);
    if (seen) {
      core_.count(routing::Arrival::duplicate);
    }
    return seen;
  }

  enum class From : std::uint8_t {
    anywhere,
    link,  ///< its payload may be the JSON text that `read_json_around` has left
    file,  ///< this node accepted it earlier, so no size limit applies
  };
  /// Reads an incoming message into a new `message`. False when it is malformed; no Python error is set then.
  [[nodiscard]] bool read(PyObject* sender, PyObject* data, ReadMessage& message, From from = From::anywhere);
  /// The same for JSON text as native nodes write it (`routing::read_wire`).
  [[nodiscard]] bool read_wire(std::string_view text, ReadMessage& message);

  /// The clock may be a bound method of the router's owner, so the garbage collector has to see it.
  [[nodiscard]] int traverse(visitproc visit, void* arg) const { return visit(clock_.get(), arg); }
  void clear() noexcept { clock_ = Ref::share(Py_None); }
  [[nodiscard]] std::int64_t default_ttl_s() const noexcept { return core_.config().default_ttl_s; }

  /// Whether messages may bypass Python: no option (signatures, tracing, a disk queue) needs to see them.
  bool direct = false;

 private:
  void rekey();

  routing::Forwarding core_;
  Ref clock_;  ///< callable, or None
  net::ForkGuard guard_;
  std::size_t max_payload_bytes_;
  std::vector<std::string_view> path_;  // of the message that was read last
};

/// The text of a str, valid as long as that object; empty for any other object, and for a str with lone surrogates.
[[nodiscard]] [[gnu::always_inline]] inline std::string_view utf8_of(PyObject* object) {
  if (PyUnicode_CheckExact(object) && PyUnicode_IS_COMPACT_ASCII(object)) [[likely]] {
    return ascii_of(object);
  }
  Py_ssize_t size = 0;
  const char* characters = PyUnicode_Check(object) ? PyUnicode_AsUTF8AndSize(object, &size) : nullptr;
  if (characters == nullptr) {
    PyErr_Clear();
    return {};
  }
  return {characters, static_cast<std::size_t>(size)};
}

void intern_hop_fields();
/// `forward["final_destination"]`. Borrowed; null where missing.
[[nodiscard]] PyObject* destination_of(PyObject* forward);

/// The raw base type of MultiHopRouter.
[[nodiscard]] bool register_hop_router(PyObject* module);
/// Null unless `object` is a HopForwarding.
[[nodiscard]] HopForwarding* forwarding_of(PyObject* object);

}  // namespace peercore::bindings
