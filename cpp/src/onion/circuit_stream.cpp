#include "peercore/onion/circuit_stream.hpp"

#include <array>

#include "peercore/base/big_endian.hpp"

namespace peercore::onion {
namespace {

constexpr std::size_t kNumberBytes = 8;
constexpr std::size_t kSizeBytes = 4;
constexpr std::size_t kHeadBytes = kNumberBytes + kSizeBytes;

}  // namespace

void CircuitStream::write(const Frame& frame) {
  std::array<char, kHeadBytes> head{};
  put_number<kSizeBytes>(put_number<kNumberBytes>(head.data(), frame.number), frame.body.size());
  unsent_.append(head.data(), head.size()).append(frame.body);
}

Result<void> CircuitStream::cut(CircuitId id, char* cell) {
  const std::string_view next = std::string_view(unsent_).substr(cut_, kCellRoom);
  Result<void> written = end_.write(id, next, cell);
  cut_ += next.size();
  if (cut_ == unsent_.size()) {
    unsent_.clear();
    cut_ = 0;
  }
  return written;
}

Result<std::vector<CircuitStream::Frame>> CircuitStream::read(char* cell) {
  const Result<std::string_view> text = end_.read(cell);
  if (!text) {
    return text.error();
  }
  received_.erase(0, taken_);
  taken_ = 0;
  received_.append(text.value());
  std::vector<Frame> frames;
  const std::string_view all = received_;
  while (all.size() - taken_ >= kHeadBytes) {
    const char* const head = all.data() + taken_;
    const std::size_t size = get_number<kSizeBytes>(head + kNumberBytes);
    if (size > max_body_) {
      return Error{Errc::link_protocol,
                   "a frame of " + std::to_string(size) + " bytes exceeds the limit of " + std::to_string(max_body_)};
    }
    if (all.size() - taken_ - kHeadBytes < size) {
      break;
    }
    frames.push_back({get_number<kNumberBytes>(head), all.substr(taken_ + kHeadBytes, size)});
    taken_ += kHeadBytes + size;
  }
  return frames;
}

}  // namespace peercore::onion
