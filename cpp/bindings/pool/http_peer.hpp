#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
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

/// A cache of serialized requests without parameters, headers or body, by method and path. At most 16, of 1 KB each.
class PlainRequests {
 public:
  struct Entry {
    std::string method;
    std::string path;
    std::string bytes;
    std::string target;
  };

  [[nodiscard]] const Entry* find(std::string_view method, std::string_view path) const noexcept {
    const Entry& entry = entries_[slot_of(path)];
    return entry.path == path && entry.method == method ? &entry : nullptr;
  }
  void keep(Entry entry) {
    if (entry.path.size() + entry.bytes.size() <= kMaxBytes) {
      entries_[slot_of(entry.path)] = std::move(entry);
    }
  }

 private:
  static constexpr std::size_t kEntries = 16;
  static constexpr std::size_t kMaxBytes = 1024;
  [[nodiscard]] static std::size_t slot_of(std::string_view path) noexcept {
    return std::hash<std::string_view>()(path) % kEntries;
  }

  std::array<Entry, kEntries> entries_;
};

/// A peer's address, default fields and connections; shared by the Python object and by exchanges in flight.
///
/// Thread safety: the GIL. A peer has a separate origin on every loop that it is used from.
class HttpPeer {
 public:
  HttpPeer(wire::http::Url url, net::HttpOriginSettings settings,
           std::vector<std::pair<std::string, std::string>> default_fields);

  [[nodiscard]] const wire::http::Url& url() const noexcept { return url_; }
  /// `url().origin()`.
  [[nodiscard]] const std::string& origin_text() const noexcept { return origin_text_; }
  /// What every request carries unless its caller gives a field of that name.
  [[nodiscard]] const std::vector<std::pair<std::string, std::string>>& default_fields() const noexcept {
    return default_fields_;
  }
  /// The `headers` and `read_timeout` of `register_peer`. Only the fast path applies them. Python applies them to its
  /// own requests, because it must drop the headers after a redirect to another origin.
  struct Defaults {
    std::vector<std::pair<std::string, std::string>> headers;
    std::optional<Seconds> read_timeout;
  };
  [[nodiscard]] const Defaults& defaults() const noexcept { return defaults_; }
  void set_defaults(Defaults defaults) {
    defaults_ = std::move(defaults);
    plain_requests_ = {};  // they contain the previous headers
  }
  [[nodiscard]] PlainRequests& plain_requests() noexcept { return plain_requests_; }
  [[nodiscard]] const net::HttpOriginSettings& settings() const noexcept { return settings_; }

  /// The origin on the running loop, and its driver. Null with a Python error set.
  [[nodiscard]] net::HttpOrigin* origin(std::shared_ptr<LoopIo>& driver);
  /// Takes over the origins and counters of the same peer's `earlier` settings. Requests of both then share one limit
  /// and one wait queue, but no connection. Precondition: this has not been used.
  void take_over(const HttpPeer& earlier);
  /// Whether another has taken over its origins.
  [[nodiscard]] bool is_replaced() const noexcept { return settings_.version != origins_->version; }
  /// No connection that exists now is used again.
  void retire();
  /// Ends every connection, on every loop.
  void close();
  /// The counters of its connections on all loops, closed ones included.
  [[nodiscard]] net::HttpTotals totals() const;
  [[nodiscard]] pool::LatencyHistogram& latency() noexcept { return origins_->latency; }

  template <class Visit>
  void each_origin(const Visit& visit) const {
    for (const std::weak_ptr<LoopIo>& weak : origins_->drivers) {
      const std::shared_ptr<LoopIo> driver = weak.lock();
      if (net::HttpOrigin* origin = driver != nullptr ? driver->find_origin(origins_->number) : nullptr) {
        visit(*origin);
      }
    }
  }

  /// Empty: only the calls that return just the body, or stream it, raise after a 4xx.
  std::optional<bool> raise_for_status;
  bool keeps_cookies = false;  ///< Python has to see the responses that set one
  bool has_cookies = false;    ///< Python has to see every request

 private:
  struct Origins {
    std::uint64_t number = 0;
    std::uint64_t version = 0;      ///< of the latest settings
    pool::SlotLimits limits;        ///< of the latest settings
    std::uint64_t last_driver = 0;  ///< serial of the driver that was used last
    net::HttpOrigin* last_origin = nullptr;
    std::vector<std::weak_ptr<LoopIo>> drivers;
    pool::LatencyHistogram latency;
    bool closed = false;
  };

  wire::http::Url url_;
  std::string origin_text_;
  net::HttpOriginSettings settings_;
  std::vector<std::pair<std::string, std::string>> default_fields_;
  Defaults defaults_;
  PlainRequests plain_requests_;
  std::shared_ptr<Origins> origins_ = std::make_shared<Origins>();
};

/// The peer inside a peercore._core.HttpPeer. Throws for any other object.
[[nodiscard]] const std::shared_ptr<HttpPeer>& peer_of(PyObject* object);

}  // namespace peercore::bindings
