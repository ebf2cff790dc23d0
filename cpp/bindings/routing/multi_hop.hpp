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

/// What is looked at first in an incoming message, which may be any object. Borrowed; null where missing.
struct HopParts {
  explicit HopParts(PyObject* message);

  PyObject* id = nullptr;
  PyObject* forward = nullptr;  ///< null unless it is a dict
};

/// A message that was read from Python objects. It points into them, and is good until Python code runs, which a clock
/// may be, or until another one is read.
struct ReadMessage : routing::HopMessage {
  std::string spill;  ///< for `payload_text`
};

/// peercore._core.HopForwarding: a node's forwarding, for MultiHopRouter. Thread safety: the GIL.
class HopForwarding {
 public:
  /// `clock`: epoch seconds for everything, or None for the machine's clocks.
  HopForwarding(std::string own_id, const routing::ForwardingConfig& config, Ref clock, std::size_t max_payload_bytes);

  [[nodiscard]] routing::Moment now() const;
  /// The same, for messages that come in: much cheaper, and late by a tick of the kernel's clock at most.
  [[nodiscard]] routing::Moment received_at() const;
  /// The decider. After a fork the child gets ids of its own.
  [[nodiscard]] routing::Forwarding& core() {
    if (guard_.forked()) [[unlikely]] {
      rekey();
    }
    return core_;
  }

  /// Whether a message of this id has passed, which is counted.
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
    file,  ///< this node had taken it before, whatever its size
  };
  /// Reads an incoming message into a new `message`. False when it is malformed; no Python error is set then.
  [[nodiscard]] bool read(PyObject* sender, PyObject* data, ReadMessage& message, From from = From::anywhere);
  /// The same for JSON text as native nodes write it (`routing::read_wire`).
  [[nodiscard]] bool read_wire(std::string_view text, ReadMessage& message);

  [[nodiscard]] PyObject* clock() const noexcept { return clock_.get(); }
  void forget_clock() noexcept { clock_ = Ref::share(Py_None); }
  [[nodiscard]] std::int64_t default_ttl_s() const noexcept { return core_.config().default_ttl_s; }
  [[nodiscard]] std::size_t max_payload_bytes() const noexcept { return max_payload_bytes_; }

  /// Whether messages may be sent and taken natively, since no Python code has to see them.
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

/// A payload's JSON, as json.dumps writes it; or nothing, with the error set of json.dumps or of `can_be_read`. Good
/// until Python code runs or the next call. A long or unusual one lies in `spill`, which is empty before.
[[nodiscard]] std::optional<std::string_view> payload_text(PyObject* payload, std::string& spill);
/// Whether every node on the way can read a payload, inside whatever it lies in there. False with a ValueError set.
[[nodiscard]] bool can_be_read(std::string_view payload);

void intern_hop_fields();
/// Starts loading what `read` will look at, side by side: it would wait for each piece in turn. Both are dicts.
void expect_parts(PyObject* message, PyObject* forward) noexcept;
/// Whom a message is for, by its `forward`. Borrowed; null where missing.
[[nodiscard]] PyObject* destination_of(PyObject* forward);

/// The raw base type of MultiHopRouter, with what is done natively from the call to the answer.
[[nodiscard]] bool register_hop_router(PyObject* module);
/// The decider in a Python object; null if that is none.
[[nodiscard]] HopForwarding* forwarding_of(PyObject* object);

}  // namespace peercore::bindings
