#include <vector>

#include "base/bindings.hpp"
#include "base/gil.hpp"
#include "registry/entry_verifier.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;

/// The signatures of many entries: read with the GIL, on the thread that owns the entries; checked without it, on any
/// other. Not thread-safe: one thread at a time.
class EntryBatch {
 public:
  EntryBatch(const py::object& verifier, const py::iterable& entries, const py::object& trusted, const py::object& now)
      : state_(shared(verifier)) {
    if (!to_seconds(now.ptr(), now_)) {
      throw py::error_already_set();
    }
    for (const py::handle entry : entries) {
      auto found = examine(*state_, entry.ptr(), trusted.ptr(), now_);
      if (!found) {
        throw py::error_already_set();
      }
      if (found->first == Verdict::unverified) {
        pending_.emplace_back(verdicts_.size(), std::move(found->second));
      }
      verdicts_.push_back(static_cast<int>(found->first));
    }
  }

  // Without it CPython's protocols 0 and 1 would make an object of pybind11's base class, which ends the process.
  [[nodiscard]] py::object refuse_pickling(const py::object& /*protocol*/) const {
    throw py::type_error("an EntryBatch is not pickled");
  }

  [[nodiscard]] std::size_t pending() const noexcept { return pending_.size(); }
  [[nodiscard]] const std::vector<int>& verdicts() const noexcept { return verdicts_; }

  void verify() {
    for (const auto& [index, question] : pending_) {
      verdicts_[index] = static_cast<int>(question.ask(*state_, now_) ? Verdict::valid : Verdict::invalid);
    }
    pending_.clear();
  }

 private:
  static std::shared_ptr<VerifierState> shared(const py::object& verifier) {
    const std::shared_ptr<VerifierState>* found = state_of(verifier.ptr());
    if (found == nullptr) {
      throw py::error_already_set();
    }
    return *found;
  }

  std::shared_ptr<VerifierState> state_;
  Seconds now_{0.0};
  std::vector<int> verdicts_;
  std::vector<std::pair<std::size_t, Question>> pending_;
};

}  // namespace

void register_entry_batch(py::module_& module) {
  py::class_<EntryBatch>(module, "EntryBatch", "The signatures of many entries: read here, checked by verify().")
      .def(py::init<const py::object&, const py::iterable&, const py::object&, const py::object&>(),
           py::arg("verifier"), py::arg("entries"), py::arg("trusted"), py::arg("now"))
      .def("__reduce_ex__", &EntryBatch::refuse_pickling, py::arg("protocol"))
      .def_property_readonly("pending", &EntryBatch::pending, "int: signatures still to be checked.")
      .def("verify", &EntryBatch::verify, py::call_guard<ReleasedGil>(), "Check them, without the GIL.")
      .def("verdicts", &EntryBatch::verdicts, "The verdicts' numbers, in the order of the entries.");
}

}  // namespace peercore::bindings
