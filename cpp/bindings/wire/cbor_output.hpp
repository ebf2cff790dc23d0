#pragma once

#include <algorithm>
#include <cstddef>
#include <string>
#include <string_view>

#include "peercore/base/large_memory.hpp"

namespace peercore::bindings {

/// Writes into a string whose end it keeps itself: one comparison for each piece, however many bytes it has. What the
/// string holds beyond `size()` is undefined.
class CborOutput {
 public:
  /// Continues after the first `size` bytes of `text`.
  CborOutput(std::string& text, std::size_t size) : text_(text) { go_on(size); }

  /// Where at least `bytes` may be written; `written` then says up to where they were.
  [[gnu::always_inline]] char* room(std::size_t bytes) {
    if (static_cast<std::size_t>(end_ - at_) < bytes) [[unlikely]] {
      grow(bytes);
    }
    return at_;
  }
  void written(char* end) noexcept { at_ = end; }

  void put(char byte) {
    *room(1) = byte;
    ++at_;
  }
  void put(std::string_view bytes) { at_ = std::copy(bytes.begin(), bytes.end(), room(bytes.size())); }

  [[nodiscard]] std::size_t size() const noexcept { return static_cast<std::size_t>(at_ - text_.data()); }
  void truncate(std::size_t size) noexcept { at_ = text_.data() + size; }
  /// Takes away, and returns, what was written from `start` on.
  [[nodiscard]] std::string cut(std::size_t start) {
    std::string taken(text_.data() + start, at_);
    truncate(start);
    return taken;
  }

 private:
  void go_on(std::size_t size) noexcept {
    at_ = text_.data() + size;
    end_ = text_.data() + text_.size();
  }
  [[gnu::noinline]] void grow(std::size_t bytes) {
    constexpr std::size_t kMinGrowth = 512;
    const std::size_t written = size();
    const std::size_t needed = written + bytes;
    resize_for_overwrite(text_, needed + std::max(kMinGrowth, written / 2));
    go_on(written);
  }

  std::string& text_;
  char* at_ = nullptr;
  char* end_ = nullptr;
};

}  // namespace peercore::bindings
