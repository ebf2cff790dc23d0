#pragma once

#include <memory>
#include <string>
#include <string_view>
#include <utility>

#include "peercore/link/message.hpp"
#include "peercore/link/payload_codec.hpp"
#include "peercore/wire/cbor/head.hpp"
#include "wire/cbor_output.hpp"
#include "wire/cbor_writer.hpp"

namespace peercore::bindings {

/// The CBOR of a payload that a node is about to send.
///
/// Takes the `shared` buffer for its lifetime: encoding may run user code, which may send a message too. Thread safety:
/// the GIL.
class EncodedPayload {
 public:
  explicit EncodedPayload(std::string& shared) noexcept : shared_(shared), room_(std::move(shared)) {}
  EncodedPayload(const EncodedPayload&) = delete;
  EncodedPayload& operator=(const EncodedPayload&) = delete;
  ~EncodedPayload() { shared_ = std::move(room_); }

  /// Replaces the previous payload. False with a Python error set.
  [[nodiscard]] bool write(PyObject* payload) {
    tail_ = {};
    size_ = PyBytes_CheckExact(payload) ? write_bytes(payload) : write_cbor(room_, payload, "payload");
    return size_ != 0;
  }
  [[nodiscard]] std::size_t size() const noexcept { return size_ + tail_.bytes.size(); }
  [[nodiscard]] link::Message message(link::MessageKind kind, std::uint64_t request, std::string_view type,
                                      link::Priority priority = link::Priority::normal,
                                      bool compress = true) const noexcept {
    return {kind, request, type, {room_.data(), size_}, priority, compress, tail_.owner != nullptr ? &tail_ : nullptr};
  }

 private:
  // Larger bytes objects are sent from where they are. Those that may be compressed whole are not among them.
  static constexpr std::size_t kCopiedBytes = link::PayloadCodec::kMaxUnpacked;

  [[nodiscard]] std::size_t write_bytes(PyObject* payload) {
    const std::string_view bytes(PyBytes_AS_STRING(payload), static_cast<std::size_t>(PyBytes_GET_SIZE(payload)));
    CborOutput output(room_, 0);
    output.written(
        wire::cbor::put_head(output.room(wire::cbor::kMaxHeadBytes), wire::cbor::Major::bytes, bytes.size()));
    if (bytes.size() <= kCopiedBytes) [[likely]] {
      output.put(bytes);
    } else {
      tail_ = {bytes, std::shared_ptr<PyObject>(Py_NewRef(payload), &Py_DecRef)};
    }
    return output.size();
  }

  std::string& shared_;
  std::string room_;
  std::size_t size_ = 0;  // of what is written there
  link::Tail tail_;
};

}  // namespace peercore::bindings
