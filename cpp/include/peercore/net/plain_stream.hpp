#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "peercore/base/file_descriptor.hpp"
#include "peercore/net/fork_guard.hpp"
#include "peercore/net/stream.hpp"
#include "peercore/net/system_calls.hpp"

namespace peercore::net {

/// An unbuffered, connected TCP or Unix socket.
class PlainStream final : public Stream {
 public:
  /// Takes a connected non-blocking socket.
  PlainStream(SystemCalls& calls, FileDescriptor socket) noexcept : calls_(calls), socket_(std::move(socket)) {}
  PlainStream(const PlainStream&) = delete;
  PlainStream& operator=(const PlainStream&) = delete;
  ~PlainStream() override;

  [[nodiscard]] Io read(char* into, std::size_t size) override;
  [[nodiscard]] Io write(std::string_view head, std::string_view body = {}) override;
  [[nodiscard]] Io peek() override;
  [[nodiscard]] std::uint32_t wanted_events(bool reading, bool writing) const noexcept override;
  void shutdown() noexcept override;
  [[nodiscard]] int fd() const noexcept override { return socket_.get(); }
  [[nodiscard]] const Error& error() const noexcept override { return error_; }

  [[nodiscard]] SystemCalls& calls() noexcept { return calls_; }

  /// Unix sockets: sends one byte, and duplicates of at most `kMaxDescriptors` descriptors along with it.
  [[nodiscard]] Io send_descriptors(std::span<const int> descriptors);
  /// As `read`, also receiving descriptors; the last byte read is the one that carried them. A closed descriptor at the
  /// end marks truncation.
  [[nodiscard]] Io read(char* into, std::size_t size, std::vector<FileDescriptor>& descriptors_received);
  static constexpr std::size_t kMaxDescriptors = 2;

 private:
  [[nodiscard]] bool is_usable();
  [[nodiscard]] Io failed_io(const char* what);
  [[nodiscard]] Io receive(char* into, std::size_t size, int flags);

  SystemCalls& calls_;
  FileDescriptor socket_;
  ForkGuard guard_;
  Error error_{};
};

}  // namespace peercore::net
