#pragma once

#include <cstddef>
#include <memory>
#include <string>

namespace peercore::net {

/// Working memory that all TLS streams of one loop share, so that an idle connection holds none. Empty between two
/// operations. Not thread-safe. Nothing is allocated before the first TLS stream reads or writes.
struct TlsBuffers {
  /// Four full records: what one `recv` takes at most.
  static constexpr std::size_t kInput = 64UL * 1024;
  /// Beyond this the output buffer is given back after use.
  static constexpr std::size_t kOutputKept = 128UL * 1024;

  [[nodiscard]] char* input() {
    if (input_ == nullptr) {
      input_.reset(new char[kInput]);  // make_unique would fill it with zeros
    }
    return input_.get();
  }

  std::string output;  ///< ciphertext on its way to the socket
  std::string joined;  ///< a head and a body on their way into one record
  /// A codec is running Python code, in the middle of an operation. Other threads and finalizers run meanwhile, and
  /// must leave this loop's connections alone.
  bool in_callback = false;

 private:
  std::unique_ptr<char[]> input_;
};

}  // namespace peercore::net
