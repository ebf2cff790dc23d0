#pragma once

#include <cstddef>
#include <memory>
#include <string_view>

namespace peercore::link {

/// Lets the owner provide the memory for the tail of a large message, so that it is received without a copy.
class TailAllocator {
 public:
  struct TailBuffer {
    std::size_t head = 0;               ///< bytes before the tail
    char* at = nullptr;                 ///< the tail's memory; null declines
    std::shared_ptr<const void> owner;  ///< of that memory; becomes `Tail::owner`
  };
  /// `beginning`: the received prefix of a message body of `size` bytes.
  [[nodiscard]] virtual TailBuffer allocate_tail(std::string_view beginning, std::size_t size) = 0;

 protected:
  TailAllocator() = default;
  TailAllocator(const TailAllocator&) = default;
  TailAllocator& operator=(const TailAllocator&) = default;
  ~TailAllocator() = default;
};

}  // namespace peercore::link
