// Moves bytes between a TlsStream and Python's ssl module.
#include "pool/context_codec.hpp"

#include <string>
#include <string_view>
#include <tuple>
#include <utility>

namespace peercore::bindings {
namespace {

namespace py = pybind11;

// KeyboardInterrupt and SystemExit cannot pass through the I/O code, so a callback of the loop raises them again. A
// pending call of the interpreter would strike in the code that wakes the waiting Task, which would then hang.
void raise_later(const py::error_already_set& error) {
  try {
    py::module_::import("peercore.pool.tls").attr("raise_soon")(error.value());
  } catch (py::error_already_set& failure) {
    failure.discard_as_unraisable("raising an interrupt again");
  }
}

class ContextCodec final : public net::TlsCodec {
 public:
  ContextCodec(py::object connection, std::string server_name, net::TlsBuffers& buffers)
      : make_connection_(std::move(connection)), server_name_(std::move(server_name)), buffers_(buffers) {}

  void feed(std::string_view ciphertext) override { exchange(ciphertext, {}); }

  Outcome handshake() override {
    if (!connection_) {
      exchange({}, {});
    }
    if (!established_ && !failed_ && (input_ended_ || closed_)) {
      fail(Errc::tls_failed, "the connection ended during the handshake");
    }
    return {established_ ? Step::done : without_plaintext()};
  }

  Outcome read(char* into, std::size_t size) override {
    const std::size_t count = plaintext_.copy(into, size);
    plaintext_.erase(0, count);
    if (plaintext_.empty()) {
      plaintext_.shrink_to_fit();  // an idle connection holds no buffer
    }
    return {count > 0 ? Step::done : without_plaintext(), count};
  }

  Outcome peek() override { return plaintext_.empty() ? Outcome{without_plaintext()} : Outcome{Step::done, 1}; }

  Outcome write(std::string_view plaintext) override {
    if (!plaintext.empty()) {
      exchange({}, plaintext);
    }
    return failed_ ? Outcome{Step::failed} : Outcome{Step::done, plaintext.size()};
  }

  [[nodiscard]] bool has_buffered() const noexcept override { return !plaintext_.empty() || closed_ || failed_; }

 private:
  [[nodiscard]] Step without_plaintext() const noexcept {
    if (failed_) {
      return Step::failed;
    }
    return closed_ || input_ended_ ? Step::closed : Step::want_input;
  }

  void fail(Errc code, const std::string& reason) {
    failed_ = true;
    error_ = {code, "TLS with " + server_name_ + ": " + reason};
  }

  void exchange(std::string_view received, std::string_view to_send) {
    if (failed_) {
      return;
    }
    const py::error_scope pending_error;
    buffers_.in_callback = true;
    try {
      if (!connection_) {
        connection_ = make_connection_(server_name_);
      }
      const py::object result = connection_(py::bytes(received), py::bytes(to_send));
      using View = std::string_view;
      const auto [plaintext, ciphertext, state, reason] = result.cast<std::tuple<View, View, View, std::string>>();
      plaintext_ += plaintext;
      *output_ += ciphertext;
      established_ = established_ || state == "open";
      closed_ = state == "closed";
      if (state == "failed" || state == "untrusted") {
        fail(state == "failed" ? Errc::tls_failed : Errc::tls_certificate, reason);
      }
    } catch (const py::error_already_set& error) {
      const std::string text = error.what();
      fail(Errc::tls_failed, text.substr(0, text.find('\n')));  // without the traceback
      if (!error.matches(PyExc_Exception)) {
        raise_later(error);
      }
    } catch (const std::exception& error) {
      fail(Errc::tls_failed, error.what());
    }
    buffers_.in_callback = false;
  }

  py::object make_connection_;
  py::object connection_;
  std::string server_name_;
  net::TlsBuffers& buffers_;
  std::string plaintext_;  ///< of one read from the socket at most: it is taken before more is fed
};

}  // namespace

std::unique_ptr<net::TlsCodec> make_context_codec(py::object connection, std::string server_name,
                                                  net::TlsBuffers& buffers) {
  return std::make_unique<ContextCodec>(std::move(connection), std::move(server_name), buffers);
}

}  // namespace peercore::bindings
