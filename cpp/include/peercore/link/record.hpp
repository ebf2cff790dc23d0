#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "peercore/base/result.hpp"
#include "peercore/crypto/noise_cipher.hpp"
#include "peercore/link/violation.hpp"

namespace peercore::link {

/// A record is a big-endian 16-bit size and that many encrypted bytes.
inline constexpr std::size_t kRecordSizeBytes = 2;
/// Plaintext of one record. Four times as much would be no faster.
inline constexpr std::size_t kMaxPlaintext = std::size_t{16} << 10U;
inline constexpr std::size_t kMaxRecord = kRecordSizeBytes + kMaxPlaintext + crypto::NoiseCipher::kTagBytes;

/// A pool of output buffers. A link holds one only while it has unsent output.
class OutputBuffers {
 public:
  static constexpr std::size_t kBytes = 4 * kMaxRecord;
  static constexpr std::size_t kMaxKept = 16;
  /// Wipes the first record's space, where diverted records leave their plaintext.
  struct Free {
    void operator()(char* buffer) const noexcept;
  };
  using Buffer = std::unique_ptr<char[], Free>;

  [[nodiscard]] Buffer take();
  void give(Buffer buffer);
  [[nodiscard]] std::size_t memory_bytes() const noexcept { return buffers_ * kBytes; }

 private:
  std::vector<Buffer> free_;
  std::size_t buffers_ = 0;
};

/// Buffers outgoing handshake messages and encrypted records. Not thread-safe.
class RecordWriter {
 public:
  explicit RecordWriter(OutputBuffers& buffers) noexcept : buffers_(&buffers) {}
  RecordWriter(const RecordWriter&) = delete;
  RecordWriter& operator=(const RecordWriter&) = delete;
  ~RecordWriter();

  /// At most `kMaxRecord` bytes, and only before the first record.
  void write_unencrypted(std::string_view bytes);

  /// Where up to `kMaxPlaintext` bytes can be written; null when the buffer is full.
  [[nodiscard]] char* begin();
  /// Makes `seal` read `bytes` in place of the record's bytes at `at`, to save a copy. Once per record.
  void borrow(const char* at, std::string_view bytes) noexcept {
    borrowed_at_ = at;
    borrowed_ = bytes;
  }
  /// Encrypts and commits the record.
  [[nodiscard]] Result<void> seal(std::size_t size, crypto::NoiseCipher& cipher);

  /// Until `end_diversion`, records go to `room`, which never sees plaintext. `begin` is null when the next record
  /// might not fit. Requires that nothing is unsent.
  void divert(std::span<char> room) noexcept { room_ = room; }
  /// Returns the bytes written to `room`.
  [[nodiscard]] std::size_t end_diversion();

  [[nodiscard]] std::string_view unsent() const noexcept { return {buffer_.get() + sent_, end_ - sent_}; }
  void sent(std::size_t bytes);

 private:
  void release();

  OutputBuffers* buffers_;
  OutputBuffers::Buffer buffer_;
  std::size_t sent_ = 0;
  std::size_t end_ = 0;
  std::span<char> room_;  ///< the remaining space; null unless diverting
  std::size_t diverted_ = 0;
  const char* borrowed_at_ = nullptr;
  std::string_view borrowed_;
};

/// Splits the input into records. Not thread-safe. Buffers at most one partial record.
class RecordReader {
 public:
  /// A record without its size prefix: up to `kMaxPlaintext` bytes and a tag.
  struct Sealed {
    std::string_view bytes;
    std::string kept;  ///< owns `bytes` if they were reassembled
  };
  /// Consumes bytes until a record is complete; `sealed.bytes` is empty if none is. It points into `bytes` or `kept`.
  [[nodiscard]] Violation next(std::string_view& bytes, Sealed& sealed);

 private:
  std::string partial_;
};

}  // namespace peercore::link
