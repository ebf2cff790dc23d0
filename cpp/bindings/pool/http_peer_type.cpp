// peercore._core.HttpPeer and HttpLease.
#include <algorithm>
#include <array>
#include <utility>

#include "base/bindings.hpp"
#include "peercore/wire/http/content_decoder.hpp"
#include "peercore/wire/http/request_writer.hpp"
#include "peercore/wire/http/target.hpp"
#include "pool/context_codec.hpp"
#include "pool/http_exchange.hpp"
#include "pool/http_request.hpp"
#include "pool/idle_connection.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;
using namespace py::literals;

// ---- settings

std::size_t count_option(const py::dict& options, const char* name) {
  const auto value = options[name].cast<std::int64_t>();
  return static_cast<std::size_t>(std::max<std::int64_t>(value, 0));
}

net::CertificateDigest digest_of(const py::handle& given, const char* what) {
  const auto bytes = given.cast<std::string>();
  net::CertificateDigest digest{};
  if (bytes.size() != digest.size()) {
    throw py::type_error(std::string(what) + " must be SHA-256 digests of 32 bytes, got " +
                         std::to_string(bytes.size()));
  }
  std::copy(bytes.begin(), bytes.end(), digest.begin());
  return digest;
}

// Empty for an option that is missing or None.
std::string text_option(const py::dict& options, const char* name) {
  return options.contains(name) && !options[name].is_none() ? py::str(options[name]).cast<std::string>()
                                                            : std::string();
}

std::shared_ptr<net::TlsContext> tls_of(const py::dict& given) {
  net::TlsOptions options;
  options.verify = !given.contains("verify") || given["verify"].cast<bool>();
  options.ca_file = text_option(given, "ca_file");
  options.client_cert = text_option(given, "client_cert");
  options.client_key = text_option(given, "client_key");
  if (given.contains("spki_pins")) {
    for (const py::handle pin : given["spki_pins"]) {
      options.spki_pins.push_back(digest_of(pin, "spki_pins"));
    }
  }
  if (given.contains("fingerprint")) {
    options.fingerprint = digest_of(given["fingerprint"], "fingerprint");
  }
  return value_or_raise(net::TlsContext::client(options));
}

void use_tls(const py::dict& given, net::DialTarget& target) {
  if (!given.contains("context")) {
    target.tls = tls_of(given);
    return;
  }
  const py::object connection = py::module_::import("peercore.pool.tls").attr("ContextConnection");
  target.tls_codec = [make = py::module_::import("functools").attr("partial")(connection, given)](
                         std::string server_name, net::TlsBuffers& buffers) {
    return make_context_codec(make, std::move(server_name), buffers);
  };
}

std::shared_ptr<HttpPeer> make_peer(const std::string& text, const py::dict& options) {
  auto url = value_or_raise(wire::http::parse_url(text));
  net::HttpOriginSettings settings;
  settings.target.host = url.host;
  settings.target.port = url.port;
  settings.target.unix_path = options["unix_socket"].cast<std::string>();
  if (const py::object proxy = options["proxy"]; !proxy.is_none()) {
    settings.target.proxy = net::HttpProxy{.host = proxy.attr("host").cast<std::string>(),
                                           .port = proxy.attr("port").cast<std::uint16_t>(),
                                           .authorization = proxy.attr("authorization").cast<std::string>(),
                                           .user_agent = options["user_agent"].cast<std::string>()};
  }
  if (url.secure()) {
    use_tls(options["tls"], settings.target);
  }
  settings.slots.max_connections = count_option(options, "max_connections");
  settings.slots.max_keepalive = count_option(options, "max_keepalive");
  settings.slots.keepalive_timeout = Seconds{options["keepalive_timeout"].cast<double>()};
  settings.idle_limit = &process_idle_limit();
  settings.parser.body_bytes = settings.decoder.output_bytes = options["max_answer_bytes"].cast<std::uint64_t>();
  auto peer = std::make_shared<HttpPeer>(std::move(url), std::move(settings),
                                         options["fields"].cast<std::vector<std::pair<std::string, std::string>>>());
  peer->raise_for_status = options["raise_for_status"].cast<std::optional<bool>>();
  return peer;
}

/// Python's reference to a peer. Exchanges share the peer, but its connections close with this.
struct PeerHandle {
  PeerHandle(const py::str& url, const py::kwargs& options) try : peer(make_peer(url, options)) {
  } catch (const py::cast_error& error) {
    throw py::type_error(error.what());
  }
  PeerHandle(const PeerHandle&) = delete;
  PeerHandle& operator=(const PeerHandle&) = delete;
  ~PeerHandle() {
    if (!peer->is_replaced()) {
      peer->close();
    }
  }

  std::shared_ptr<HttpPeer> peer;
};

// ---- exchanges

py::object make_exchange(const PeerHandle& self, net::HttpRequest request, std::string target, double connect_timeout,
                         double total_timeout, py::handle lease) {
  py::object made =
      steal_or_raise(new_exchange(self.peer, std::move(request), std::move(target), connect_timeout, total_timeout));
  if (!lease.is_none()) {
    exchange_of(made.ptr()).http().lease = lease.cast<net::HttpLease*>();
    exchange_of(made.ptr()).lease = Ref::share(lease.ptr());
  }
  return made;
}

py::object connect_lease(const PeerHandle& self, py::handle lease, double connect_timeout) {
  net::HttpRequest request;
  request.only_connect = true;
  return make_exchange(self, std::move(request), {}, connect_timeout, 0.0, lease);
}

py::object reserve_slot(const PeerHandle& self, double connect_timeout, double total_timeout) {
  net::HttpRequest request;
  request.placeholder = request.streaming = true;
  return make_exchange(self, std::move(request), {}, connect_timeout, total_timeout, py::none());
}

std::optional<Seconds> optional_timeout(double seconds) {
  return seconds > 0.0 ? std::optional(Seconds{seconds}) : std::nullopt;
}

void set_peer_defaults(const PeerHandle& self, std::vector<std::pair<std::string, std::string>> headers,
                       double read_timeout) {
  self.peer->set_defaults({.headers = std::move(headers), .read_timeout = optional_timeout(read_timeout)});
}

py::object prepare_exchange(const PeerHandle& self, const py::str& method, const py::str& path, py::handle params,
                            py::handle headers, const py::bytes& body, std::optional<std::int64_t> length, bool upload,
                            bool streaming, bool idempotent, bool reuse_idle, bool decode, bool redirected,
                            py::handle lease, const std::array<double, 4>& timeouts) {
  const auto [total_s, connect_s, dial_s, read_s] = timeouts;
  const RequestArguments arguments{.params = params.ptr(),
                                   .headers = headers.ptr(),
                                   .body = std::string_view(body),
                                   .upload = upload,
                                   .redirected = redirected,
                                   .length = length.value_or(-1)};
  net::HttpRequest request;
  request.streaming = streaming;
  request.idempotent = idempotent;
  request.reuse_idle = reuse_idle;
  request.decode = decode;
  std::string target;
  const Built built = build_request(*self.peer, std::string(method), path.ptr(), arguments, request, target);
  if (built == Built::unusual) {
    throw py::value_error("paths, parameters and header fields must be valid Unicode text");
  }
  throw_unless(built != Built::failed);
  py::object made = make_exchange(self, std::move(request), std::move(target), connect_s, total_s, lease);
  Exchange& exchange = exchange_of(made.ptr());
  exchange.body = Ref::share(body.ptr());
  exchange.http().deadlines.dial_timeout = optional_timeout(dial_s);
  exchange.http().deadlines.read_timeout = optional_timeout(read_s);
  exchange.chunked = upload && !length;
  return made;
}

Exchange& checked_exchange(py::handle object) { return *checked_cast<ExchangeObject>(object).exchange; }

void feed_upload(py::handle object, py::handle data) {
  Exchange& self = checked_exchange(object);
  const ByteView view = view_of(data);
  std::string chunk;
  if (self.chunked) {
    wire::http::append_chunk(chunk, view.bytes());
  }
  self.send(self.chunked ? std::string_view(chunk) : view.bytes(), false);
}

void end_upload(py::handle object) {
  Exchange& self = checked_exchange(object);
  std::string last;
  if (self.chunked) {
    wire::http::append_last_chunk(last);
  }
  self.send(last, true);
}

py::object upload_drained(py::handle object) {
  if (!checked_exchange(object).started()) {
    throw std::runtime_error("the exchange has not been started");
  }
  return steal_or_raise(checked_exchange(object).drained());
}

void raise_for_failure(py::handle object) {
  if (const auto& error = checked_exchange(object).http().error) {
    throw_error(*error);
  }
}

py::tuple resolve_location(const PeerHandle& self, std::string_view target, std::string_view location) {
  const wire::http::Url& from = self.peer->url();
  const auto to = value_or_raise(wire::http::resolve_redirect(from, target, location));
  return py::make_tuple(to.url.same_origin(from) ? std::nullopt : std::optional(to.url.origin()), to.target,
                        to.url.userinfo);
}

// ---- counters

py::dict counters_of(const PeerHandle& self) {
  // In the order of pool::Eviction.
  constexpr std::array<const char*, pool::kEvictions> kReasons{"idle_limit",   "expired", "retired",
                                                               "not_reusable", "stale",   "failed"};
  const net::HttpTotals totals = self.peer->totals();
  const pool::LatencyHistogram& latency = self.peer->latency();
  py::dict evicted, buckets;
  for (std::size_t i = 0; i < kReasons.size(); ++i) {
    evicted[kReasons[i]] = totals.slots.evicted[i];
  }
  for (std::size_t i = 0; i < pool::LatencyHistogram::kBuckets; ++i) {
    buckets[py::float_(pool::LatencyHistogram::upper_bound(i).count())] = latency.count_up_to(i);
  }
  const py::dict connections("in_use"_a = totals.in_use, "idle"_a = totals.idle, "waiting"_a = totals.waiting,
                             "opened"_a = totals.slots.opened, "reused"_a = totals.slots.reused,
                             "waited"_a = totals.slots.waited, "requests"_a = totals.requests.requests,
                             "resent"_a = totals.requests.resent, "unsolicited"_a = totals.requests.unsolicited,
                             "evicted"_a = evicted);
  const py::dict times("count"_a = latency.count(), "sum_s"_a = latency.sum().count(), "buckets"_a = buckets);
  return py::dict("connections"_a = connections, "latency"_a = times);
}

std::size_t open_connections(const PeerHandle& self) {
  std::size_t sum = 0;
  self.peer->each_origin([&](const net::HttpOrigin& origin) { sum += origin.slots().connections(); });
  return sum;
}

py::bytes decode_body_prefix(const py::bytes& content_encoding, const py::bytes& body, std::size_t max_bytes) {
  return wire::http::decode_prefix(std::string_view(content_encoding), std::string_view(body), max_bytes);
}

}  // namespace

const std::shared_ptr<HttpPeer>& peer_of(PyObject* object) { return py::handle(object).cast<PeerHandle&>().peer; }

[[gnu::cold]] void register_http_peer(py::module_& module) {
  def_method<ExchangeObject>("feed", &feed_upload, "Send the next part of the body.");
  def_method<ExchangeObject>("end_upload", &end_upload, "Mark the body as complete.");
  def_method<ExchangeObject>("drained", &upload_drained, "Return a future for when all is sent, or the exchange ends.");
  def_method<ExchangeObject>("raise_for_failure", &raise_for_failure, "Raise the exchange's error, if it has one.");
  def_method<ExchangeObject>("_wake", [](py::handle self) { checked_exchange(self).wake(); });
  register_idle_connection(module);
  module.def("decode_body_prefix", &decode_body_prefix, "content_encoding"_a, "body"_a, "max_bytes"_a,
             "Return the first bytes that a body decodes to, or none if it cannot be decoded.");
  using Self = const PeerHandle&;
  py::class_<net::HttpLease>(module, "HttpLease", "One connection for several requests, one after the other.")
      .def(py::init<>())
      .def("end", &net::HttpLease::end, "Return the connection to the pool.");
  py::class_<PeerHandle>(module, "HttpPeer", "The connections to one origin. Timeouts are seconds; 0 is none.")
      .def(py::init<const py::str&, const py::kwargs&>(), "url"_a)
      .def("exchange", &prepare_exchange, "method"_a, "path"_a, py::kw_only(), "params"_a, "headers"_a, "body"_a,
           "length"_a, "upload"_a, "streaming"_a, "idempotent"_a, "reuse_idle"_a, "decode"_a, "redirected"_a, "lease"_a,
           "timeouts"_a, "Return a request that is not sent yet.")
      .def("connect", &connect_lease, "lease"_a, "connect_timeout"_a,
           "Return an exchange that is done as soon as the lease has a connection.")
      .def("reserve", &reserve_slot, "connect_timeout"_a, "total_timeout"_a,
           "Return an exchange that holds one of max_connections until it is cancelled.")
      .def("redirect", &resolve_location, "target"_a, "location"_a,
           "Return the origin (None for the same one), target and userinfo of a Location.")
      .def("set_defaults", &set_peer_defaults, "headers"_a, "read_timeout"_a,
           "Set the default headers and the read timeout of requests on the fast path.")
      .def("counters", &counters_of, "Return `connections` and `latency` of the pool's snapshot.")
      .def(
          "take_over", [](Self self, Self earlier) { self.peer->take_over(*earlier.peer); }, "earlier"_a,
          "Replace the peer's earlier settings. Their busy connections count toward max_connections until they close.")
      .def(
          "retire", [](Self self) { self.peer->retire(); }, "Reuse none of the present connections.")
      .def(
          "close", [](Self self) { self.peer->close(); }, "Close every connection; requests in flight fail.")
      .def_property_readonly("origin", [](Self self) { return self.peer->origin_text(); })
      .def_property_readonly("secure", [](Self self) { return self.peer->url().secure(); })
      .def_property_readonly("connections", &open_connections)
      .def_property(
          "keeps_cookies", [](Self self) { return self.peer->keeps_cookies; },
          [](Self self, bool value) { self.peer->keeps_cookies = value; })
      .def_property(
          "has_cookies", [](Self self) { return self.peer->has_cookies; },
          [](Self self, bool value) { self.peer->has_cookies = value; });
}

}  // namespace peercore::bindings
