#pragma once

#include <gtest/gtest.h>
#include <netinet/in.h>
#include <sys/socket.h>

#include <cstdint>
#include <string>

#include "peercore/base/file_descriptor.hpp"
#include "peercore/net/address.hpp"

namespace peercore::net::testing {

/// A listening socket; connections come about by the system alone, without anybody accepting them.
class Listener {
 public:
  /// On a port of the system's choice.
  explicit Listener(const char* host = "127.0.0.1") { listen(*Address::numeric(host, 0)); }
  explicit Listener(const Address& address) { listen(address); }

  [[nodiscard]] const Address& address() const noexcept { return address_; }
  [[nodiscard]] std::uint16_t port() const {
    const std::string text = address_.text();
    return static_cast<std::uint16_t>(std::stoi(text.substr(text.rfind(':') + 1)));
  }
  /// Waits for a connection.
  [[nodiscard]] FileDescriptor accept(int flags = SOCK_NONBLOCK) const {
    return FileDescriptor(::accept4(socket_.get(), nullptr, nullptr, flags | SOCK_CLOEXEC));
  }
  [[nodiscard]] int fd() const noexcept { return socket_.get(); }

 private:
  void listen(const Address& address) {
    socket_.reset(::socket(address.family(), SOCK_STREAM | SOCK_CLOEXEC, 0));
    EXPECT_EQ(::bind(socket_.get(), address.get(), address.size), 0);
    EXPECT_EQ(::listen(socket_.get(), 16), 0);
    sockaddr_storage bound{};
    socklen_t size = sizeof bound;
    EXPECT_EQ(::getsockname(socket_.get(), reinterpret_cast<sockaddr*>(&bound), &size), 0);
    address_ = Address::copy_of(reinterpret_cast<sockaddr*>(&bound), size);
  }

  FileDescriptor socket_;
  Address address_;
};

}  // namespace peercore::net::testing
