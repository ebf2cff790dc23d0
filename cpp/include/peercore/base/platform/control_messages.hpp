#pragma once

#include <sys/socket.h>

#include <cstddef>
#include <cstring>

// The ancillary data of sendmsg() and recvmsg(). The types of its lengths differ between glibc, musl and macOS.

namespace peercore::platform {

/// Calls `visit(data, size)` for each control message of that level and type.
template <class Visit>
void for_each_control(const msghdr& message, int level, int type, Visit&& visit) {
  // Not CMSG_NXTHDR, since musl's compares signed with unsigned numbers.
  const char* const control = static_cast<const char*>(message.msg_control);
  const auto total = static_cast<std::size_t>(message.msg_controllen);
  const std::size_t header_size = CMSG_LEN(0);
  for (std::size_t at = 0; at + header_size <= total;) {
    cmsghdr header{};
    std::memcpy(&header, control + at, sizeof header);
    if (header.cmsg_len < header_size) {
      return;
    }
    const std::size_t size = header.cmsg_len - header_size;
    if (header.cmsg_level == level && header.cmsg_type == type && size <= total - at - header_size) {
      visit(control + at + header_size, size);
    }
    at += CMSG_SPACE(size);
  }
}

/// Zeros if the message came without it.
template <class Info>
[[nodiscard]] Info read_control(const msghdr& message, int level, int type) noexcept {
  Info info{};
  for_each_control(message, level, type, [&](const char* data, std::size_t size) {
    if (size >= sizeof info) {
      std::memcpy(&info, data, sizeof info);
    }
  });
  return info;
}

/// Makes these bytes the only control message. `message.msg_control` is aligned, and has room for CMSG_SPACE(size).
inline void write_control(msghdr& message, int level, int type, const void* data, std::size_t size) noexcept {
  message.msg_controllen = static_cast<decltype(message.msg_controllen)>(CMSG_SPACE(size));
  cmsghdr header{};
  header.cmsg_len = static_cast<decltype(header.cmsg_len)>(CMSG_LEN(size));
  header.cmsg_level = level;
  header.cmsg_type = type;
  char* const control = static_cast<char*>(message.msg_control);
  std::memcpy(control, &header, sizeof header);
  std::memcpy(control + CMSG_LEN(0), data, size);
}

}  // namespace peercore::platform
