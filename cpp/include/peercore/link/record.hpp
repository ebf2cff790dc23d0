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

/// A record is its size in two bytes, the highest first, and as many encrypted ones.
inline constexpr std::size_t kRecordSizeBytes = 2;
/// Plaintext of one record. Four times as much would be no faster.
inline constexpr std::size_t kMaxPlaintext = std::size_t{16} << 10U;
inline constexpr std::size_t kMaxRecord = kRecordSizeBytes + kMaxPlaintext + crypto::NoiseCipher::kTagBytes;

/// Memory for what is about to be written to a connection. A link has one only while the connection takes less than
/// there is to say.
class OutputBuffers {
 public:
  static constexpr std::size_t kBytes = 4 * kMaxRecord;
  static constexpr std::size_t kMostKept = 16;
  /// Wipes the place of the first record, where those that are diverted leave their plaintext.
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

/// Puts encrypted records, and before them the handshake, into one piece of memory. Not thread-safe.
class RecordWriter {
 public:
  explicit RecordWriter(OutputBuffers& buffers) noexcept : buffers_(&buffers) {}
  RecordWriter(const RecordWriter&) = delete;
  RecordWriter& operator=(const RecordWriter&) = delete;
  ~RecordWriter();

  /// As it is; at most `kMaxRecord` bytes, and only while there are no records.
  void write_plainly(std::string_view bytes);

  /// Where up to `kMaxPlaintext` bytes can be written; null when the buffer is full.
  [[nodiscard]] char* begin();
  /// Has `bytes` stand at `at`, in the record that is written just now, without copying them: `seal` reads them where
  /// they lie. Once a record.
  void borrow(const char* at, std::string_view bytes) noexcept {
    borrowed_at_ = at;
    borrowed_ = bytes;
  }
  /// Encrypts the bytes written there. Without this they are forgotten.
  [[nodiscard]] Result<void> seal(std::size_t size, crypto::NoiseCipher& cipher);

  /// Until `end_diversion`, records are put into `room` and not into the buffer; `begin` is null when the next one
  /// might not fit. No plaintext is ever there. Only while nothing is unsent.
  void divert(std::span<char> room) noexcept { room_ = room; }
  /// How many bytes of the room are records now.
  [[nodiscard]] std::size_t end_diversion();

  [[nodiscard]] std::string_view unsent() const noexcept { return {buffer_.get() + sent_, end_ - sent_}; }
  void sent(std::size_t bytes);

 private:
  void release();

  OutputBuffers* buffers_;
  OutputBuffers::Buffer buffer_;
  std::size_t sent_ = 0;
  std::size_t end_ = 0;
  std::span<char> room_;  ///< what is left of it; null: there is no diversion
  std::size_t diverted_ = 0;
  const char* borrowed_at_ = nullptr;
  std::string_view borrowed_;
};

/// Cuts what comes into records. Not thread-safe. Holds the beginning of one record at most.
class RecordReader {
 public:
  /// A record as it came, without its size: at least a tag, and at most `kMaxPlaintext` bytes before that.
  struct Sealed {
    std::string_view bytes;
    std::string kept;  ///< their memory, if they came in pieces
  };
  /// Takes bytes off the front until a record is complete. Without one all bytes were taken and `sealed.bytes` is
  /// empty. Otherwise its bytes are part of the given ones or kept by `sealed`.
  [[nodiscard]] Violation next(std::string_view& bytes, Sealed& sealed);

 private:
  std::string partial_;
};

}  // namespace peercore::link
