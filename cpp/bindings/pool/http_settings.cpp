// What Python says about a peer, as the native client takes it.
#include "pool/http_settings.hpp"

#include <algorithm>
#include <utility>
#include <vector>

#include "pool/context_codec.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;

std::size_t count_of(const py::dict& options, const char* name) {
  const auto value = options[name].cast<std::int64_t>();
  return static_cast<std::size_t>(std::max<std::int64_t>(value, 0));
}

net::CertificateDigest digest_of(const py::handle& given, const char* what) {
  const auto bytes = given.cast<std::string>();
  net::CertificateDigest digest{};
  if (bytes.size() != digest.size()) {
    throw py::value_error(std::string(what) + " must be SHA-256 digests of 32 bytes, got " +
                          std::to_string(bytes.size()));
  }
  std::copy(bytes.begin(), bytes.end(), digest.begin());
  return digest;
}

// "" for what is not there or None.
std::string text_of(const py::dict& options, const char* name) {
  return options.contains(name) && !options[name].is_none() ? py::str(options[name]).cast<std::string>()
                                                            : std::string();
}

std::shared_ptr<net::TlsContext> tls_of(const py::dict& given) {
  net::TlsOptions options;
  options.verify = !given.contains("verify") || given["verify"].cast<bool>();
  options.ca_file = text_of(given, "ca_file");
  options.client_cert = text_of(given, "client_cert");
  options.client_key = text_of(given, "client_key");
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

}  // namespace

std::string origin_text(const wire::http::Url& url) { return url.origin(); }

std::shared_ptr<HttpPeer> make_http_peer(const std::string& text, const py::dict& options) {
  auto url = value_or_raise(wire::http::parse_url(text));
  net::HttpOriginSettings settings;
  settings.target.host = url.host;
  settings.target.port = url.port;
  settings.target.unix_path = url.unix_path;
  if (url.secure()) {
    use_tls(options["tls"], settings.target);
  }
  settings.slots.max_connections = count_of(options, "max_connections");
  settings.slots.max_keepalive = count_of(options, "max_keepalive");
  settings.slots.keepalive_timeout = Seconds{options["keepalive_timeout"].cast<double>()};
  const auto most = options["max_answer_bytes"].cast<std::uint64_t>();
  settings.parser.body_bytes = most;
  settings.decoder.output_bytes = most;
  return std::make_shared<HttpPeer>(std::move(url), std::move(settings),
                                    options["fields"].cast<std::vector<std::pair<std::string, std::string>>>());
}

}  // namespace peercore::bindings
