#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/loop_io.hpp"
#include "base/python_api.hpp"
#include "peercore/net/http_origin.hpp"
#include "peercore/pool/latency_histogram.hpp"
#include "peercore/wire/http/url.hpp"

namespace peercore::bindings {

/// Requests that carry nothing of their own, by method and path, ready to be sent: agents ask for the same few things
/// again and again. Bounded: 16 of them, of no more than 1 KB.
class PlainRequests {
 public:
  struct Entry {
    std::string method;
    std::string path;
    std::string bytes;
    std::string target;
  };

  /// Null when it is not known.
  [[nodiscard]] const Entry* find(std::string_view method, std::string_view path) const noexcept {
    const Entry& entry = entries_[slot_of(path)];
    return entry.path == path && entry.method == method ? &entry : nullptr;
  }
  void keep(Entry entry) {
    if (entry.path.size() + entry.bytes.size() <= kMostBytes) {
      entries_[slot_of(entry.path)] = std::move(entry);
    }
  }

 private:
  static constexpr std::size_t kEntries = 16;
  static constexpr std::size_t kMostBytes = 1024;
  [[nodiscard]] static std::size_t slot_of(std::string_view path) noexcept {
    return std::hash<std::string_view>()(path) % kEntries;
  }

  std::array<Entry, kEntries> entries_;
};

/// Where a peer's requests go and what they carry: shared by the Python object and by exchanges under way.
///
/// Thread safety: the GIL. A peer has an origin of its own on every loop that it is used from (fault F32).
class HttpPeer {
 public:
  HttpPeer(wire::http::Url url, net::HttpOriginSettings settings,
           std::vector<std::pair<std::string, std::string>> default_fields);

  [[nodiscard]] const wire::http::Url& url() const noexcept { return url_; }
  /// What every request carries unless its caller gives a field of that name.
  [[nodiscard]] const std::vector<std::pair<std::string, std::string>>& default_fields() const noexcept {
    return default_fields_;
  }
  [[nodiscard]] std::uint64_t number() const noexcept { return number_; }
  [[nodiscard]] PlainRequests& plain_requests() noexcept { return plain_requests_; }

  /// The origin on the running loop, and its driver. Null with a Python error set.
  [[nodiscard]] net::HttpOrigin* origin(std::shared_ptr<LoopIo>& driver);
  /// No connection that exists now is used again.
  void retire();
  /// Ends every connection, on every loop.
  void close();
  [[nodiscard]] bool closed() const noexcept { return closed_; }
  /// What its connections have counted, on all loops, those that are closed included.
  [[nodiscard]] net::HttpTotals totals() const;
  /// How long its answers took.
  [[nodiscard]] pool::LatencyHistogram& latency() noexcept { return latency_; }

  template <class Visit>
  void each_origin(const Visit& visit) const {
    for (const std::weak_ptr<LoopIo>& weak : drivers_) {
      const std::shared_ptr<LoopIo> driver = weak.lock();
      if (net::HttpOrigin* origin = driver != nullptr ? driver->find_origin(number_) : nullptr) {
        visit(*origin);
      }
    }
  }

 private:
  wire::http::Url url_;
  net::HttpOriginSettings settings_;
  std::vector<std::pair<std::string, std::string>> default_fields_;
  PlainRequests plain_requests_;
  std::uint64_t number_;
  std::uint64_t last_driver_ = 0;  ///< serial of that of the loop it was used from last
  net::HttpOrigin* last_origin_ = nullptr;
  std::vector<std::weak_ptr<LoopIo>> drivers_;
  pool::LatencyHistogram latency_;
  bool closed_ = false;
};

}  // namespace peercore::bindings
