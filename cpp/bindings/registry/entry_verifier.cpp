// `peercore._core.EntryVerifier`: the bytes that an entry's signature covers, and a cache of checked signatures.
#include <algorithm>
#include <tuple>

#include "base/bindings.hpp"
#include "base/datetime.hpp"
#include "base/gil.hpp"
#include "peercore/crypto/base64.hpp"
#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/ed25519.hpp"
#include "peercore/crypto/random.hpp"
#include "peercore/crypto/signed_entry.hpp"
#include "peercore/crypto/verified_cache.hpp"
#include "registry/registry_values.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;
using crypto::SignatureScheme;

/// The signed fields of any object with an entry's attributes, exactly as they are: unlike EntryReader it supplies no
/// defaults and normalizes nothing. Raises what an attribute raises, and TypeError or ValueError naming the field.
class SignedFields {
 public:
  SignedFields(py::handle entry, py::handle public_key, SignatureScheme scheme) : entry_(entry) {
    fields_.public_key = text(field_public_key, public_key);
    fields_.entity_id = text(field_entity_id);
    fields_.endpoint = text(field_endpoint);
    fields_.node_id = text(field_node_id);
    const py::object time = attribute(field_registered_at);
    expect(is_datetime(time.ptr()), field_registered_at, "a datetime", time);
    fields_.registered_at = text(field_registered_at, time.attr("isoformat")());
    fields_.version = number(field_version, attribute(field_version));
    for (const py::handle capability : items(field_capabilities, "a list")) {
      capabilities_.push_back(text(field_capabilities, capability));
    }
    fields_.capabilities = capabilities_;
    if (scheme == SignatureScheme::v2) {
      read_v2();
    }
    check(crypto::check_size(fields_));
  }

  [[nodiscard]] const crypto::SignedEntry& get() const noexcept { return fields_; }

 private:
  void read_v2() {
    fields_.entity_name = text(field_entity_name);
    const py::object status = attribute(field_status);
    fields_.status = text(field_status, PyUnicode_CheckExact(status.ptr()) ? status : py::object(status.attr("value")));
    const py::tuple hlc = items(field_hlc, "a pair of ints");
    expect(hlc.size() == 2, field_hlc, "a pair of ints", hlc);
    fields_.hlc_ms = number(field_hlc, hlc[0]);
    fields_.hlc_counter = number(field_hlc, hlc[1]);
    const py::object clocks = attribute(field_vector_clock).attr("clocks");
    expect(PyDict_Check(clocks.ptr()), field_vector_clock, "a dict", clocks);
    for (const auto& [node, count] : py::dict(clocks)) {
      clock_.push_back({text(field_vector_clock, node), number(field_vector_clock, count)});
    }
    std::erase_if(clock_, [](const auto& item) { return item.count == 0; });
    std::sort(clock_.begin(), clock_.end(), [](const auto& a, const auto& b) { return a.node < b.node; });
    fields_.clock = clock_;
  }

  static void expect(bool holds, EntryField field, const char* wanted, py::handle found) {
    if (!holds) {
      PyErr_Format(PyExc_TypeError, "%U must be %s, not %.200s", field_name(field), wanted,
                   Py_TYPE(found.ptr())->tp_name);
      throw py::error_already_set();
    }
  }

  // Exactly int: v1.2 signs True as "True".
  static std::int64_t number(EntryField field, py::handle value) {
    expect(PyLong_CheckExact(value.ptr()), field, "an int", value);
    std::int64_t result = 0;
    if (!integer_of(value.ptr(), result)) {
      throw py::value_error(std::string(kFieldNames[field]) + " must fit into 64 bits");
    }
    return result;
  }

  [[nodiscard]] py::object attribute(EntryField field) const { return entry_.attr(field_name(field)); }

  [[nodiscard]] py::tuple items(EntryField field, const char* wanted) const {
    py::object value = attribute(field);
    expect(PyList_Check(value.ptr()) || PyTuple_Check(value.ptr()), field, wanted, value);
    return value;
  }

  std::string_view text(EntryField field) { return text(field, attribute(field)); }
  std::string_view text(EntryField field, py::handle value) {
    expect(PyUnicode_Check(value.ptr()), field, "a str", value);
    Py_ssize_t size = 0;
    const char* bytes = PyUnicode_AsUTF8AndSize(value.ptr(), &size);
    throw_unless(bytes != nullptr);
    held_.push_back(Ref::share(value.ptr()));
    return {bytes, static_cast<std::size_t>(size)};
  }

  py::handle entry_;
  std::vector<Ref> held_;  ///< the strs that `fields_` points into
  std::vector<std::string_view> capabilities_;
  std::vector<crypto::ClockCount> clock_;
  crypto::SignedEntry fields_;
};

/// Thread-safe. `now`: seconds of any clock.
class EntryVerifier {
 public:
  /// A signature to check: public key and signature in base64, the signed message, the cache's key.
  using Check = std::tuple<std::string, std::string, std::string, std::string>;

  EntryVerifier(bool v2, std::size_t max_entries, std::size_t max_bytes, double ttl_s)
      : scheme_(v2 ? SignatureScheme::v2 : SignatureScheme::v1),
        cache_(value_or_raise(crypto::random_hash_key()), {max_entries, max_bytes, Seconds(ttl_s)}) {}

  [[nodiscard]] py::bytes message(py::handle entry, py::handle public_key) const {
    return value_or_raise(signed_message(SignedFields(entry, public_key, scheme_).get(), scheme_));
  }

  [[nodiscard]] py::object look_up(py::handle entry, py::handle public_key, std::string_view signature, double now) {
    const SignedFields fields(entry, public_key, scheme_);
    std::string buffer;
    const std::string_view content = write_content(fields.get(), signature, scheme_, buffer);
    if (const std::optional<bool> valid = cache_.find(content, Seconds(now))) {
      return py::bool_(*valid);
    }
    const Result<std::string> message = signed_message(fields.get(), scheme_);
    if (!message) {
      return py::none();
    }
    return py::make_tuple(public_key, signature, py::bytes(message.value()), py::bytes(content));
  }

  [[nodiscard]] std::vector<bool> verify(const std::vector<Check>& checks, double now) {
    std::vector<bool> results;
    results.reserve(checks.size());
    for (const Check& each : checks) {
      results.push_back(verify_one(each, Seconds(now)));
    }
    return results;
  }

  [[nodiscard]] std::size_t cache_size() const { return cache_.size(); }

 private:
  bool verify_one(const Check& check, Seconds now) {
    const auto& [key_text, signature_text, message, content] = check;
    crypto::PublicKey public_key{};
    crypto::Signature signature{};
    if (!crypto::base64_decode(signature_text, signature) || !crypto::base64_decode(key_text, public_key)) {
      return false;
    }
    const KeyView key = cache_.key_of(content);
    if (const std::optional<bool> known = cache_.find(key, now)) {
      return *known;  // the same entry earlier in this batch, or in another thread
    }
    const bool valid = crypto::verify({crypto::view_of(public_key), message, crypto::view_of(signature)});
    cache_.store(key, valid, now);
    return valid;
  }

  const SignatureScheme scheme_;
  crypto::VerifiedCache cache_;
};

}  // namespace

[[gnu::cold]] void register_entry_verifier(py::module_& module) {
  py::class_<EntryVerifier>(module, "EntryVerifier", py::is_final())
      .def(py::init<bool, std::size_t, std::size_t, double>())
      .def("message", &EntryVerifier::message, "The bytes that are signed.")
      .def("look_up", &EntryVerifier::look_up,
           "The cached result; else a check for `verify`; None if a field contains the delimiter of scheme v1.")
      .def("verify", &EntryVerifier::verify, py::call_guard<ReleasedGil>(), "Check and cache, without the GIL.")
      .def_property_readonly("cache_size", &EntryVerifier::cache_size);
}

}  // namespace peercore::bindings
