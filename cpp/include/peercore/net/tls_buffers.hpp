#pragma once

#include <cstddef>
#include <memory>
#include <string>

namespace peercore::net {

/// Scratch buffers shared by a loop's TLS streams, so that an idle connection holds none. Allocated on first use, and
/// empty between operations. Not thread-safe.
struct TlsBuffers {
  /// Four full records: what one `recv` takes at most.
  static constexpr std::size_t kInput = 64UL * 1024;
  /// A larger output buffer is freed after use.
  static constexpr std::size_t kOutputKept = 128UL * 1024;

  [[nodiscard]] char* input() {
    if (input_ == nullptr) {
      input_.reset(new char[kInput]);  // make_unique would fill it with zeros
    }
    return input_.get();
  }

  std::string output;  ///< ciphertext on its way to the socket
  std::string joined;  ///< a head and a body on their way into one record
  /// A codec is running Python code inside an operation. Other threads and finalizers must not use this loop's
  /// connections meanwhile.
  bool in_callback = false;

 private:
  std::unique_ptr<char[]> input_;
};

}  // namespace peercore::net
