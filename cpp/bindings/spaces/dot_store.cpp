#include "spaces/dot_store.hpp"

#include <tuple>

#include "peercore/spaces/dot_store.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;
using spaces::Batch;
using spaces::BatchPtr;
using spaces::DotStore;
using spaces::WriterSnapshot;
using Changes = std::optional<py::list>;
using DeltaTuple = std::tuple<std::string, spaces::Seq, spaces::Edges, std::vector<BatchPtr>>;

py::object bytes_or_none(std::optional<std::string_view> value) {
  return value ? py::object(py::bytes(*value)) : py::none();
}

BatchPtr parse(std::string_view writer, std::string_view record) {
  BatchPtr batch = Batch::parse(writer, record);
  if (!batch) {
    throw py::value_error("a batch of changes is malformed, or of a later version");
  }
  return batch;
}

py::list writes_of(const Batch& batch) {
  py::list writes;
  for (const spaces::Leaf& leaf : batch.leaves()) {
    if (!leaf.collection.empty()) {
      writes.append(py::make_tuple(py::str(leaf.collection), py::str(leaf.key), py::bytes(leaf.value)));
    }
  }
  return writes;
}

std::unique_ptr<DotStore> make_store(const std::string& space, const std::string& writer, const py::function& sign) {
  return std::make_unique<DotStore>(
      space, writer, [sign](std::string_view message) { return sign(py::bytes(message)).cast<std::string>(); });
}

DotStore::Observer appending_to(Changes& changes) {
  if (!changes) {
    return nullptr;
  }
  return [&changes](std::string_view collection, const DotStore::Write& write, std::string_view writer) {
    changes->append(py::make_tuple(collection, write.key, bytes_or_none(write.value), py::bytes(writer)));
  };
}

py::object get(const DotStore& self, std::string_view collection, std::string_view key) {
  return bytes_or_none(self.get(collection, key));
}

std::vector<BatchPtr> write(DotStore& self, std::string_view collection, const py::dict& values, std::int64_t now_ms) {
  std::vector<DotStore::Write> writes;
  writes.reserve(values.size());
  for (const auto& [key, value] : values) {
    writes.push_back({key.cast<std::string_view>(), value.cast<std::optional<std::string_view>>()});
  }
  return value_or_raise(self.write(collection, writes, now_ms));
}

bool apply(DotStore& self, const BatchPtr& batch, std::int64_t now_ms, Changes changes) {
  return value_or_raise(self.apply(batch, now_ms, appending_to(changes)));
}

void merge(DotStore& self, std::vector<DeltaTuple> tuples, std::int64_t now_ms, Changes changes) {
  std::vector<DotStore::Delta> deltas;
  deltas.reserve(tuples.size());
  for (auto& [writer, seen, live, batches] : tuples) {
    deltas.push_back({std::move(writer), seen, std::move(live), std::move(batches)});
  }
  self.merge(deltas, now_ms, appending_to(changes));
}

py::dict take_rows(DotStore& self) {
  py::dict rows;
  for (const spaces::Row& row : self.take_rows()) {
    rows[py::make_tuple(py::bytes(row.writer), row.end)] = row.batch;
  }
  return rows;
}

[[gnu::cold]] void register_values(py::module_& module) {
  py::class_<Batch, BatchPtr>(module, "StateBatch", "Writes to a space under one signature.")
      .def(py::init(&parse), py::arg("writer"), py::arg("record"))
      .def_property_readonly("writer", [](const Batch& self) { return py::bytes(self.writer()); })
      .def_property_readonly("record", [](const Batch& self) { return py::bytes(self.record()); })
      .def_property_readonly("first", &Batch::first)
      .def_property_readonly("end", &Batch::end)
      .def("verify", &Batch::verify, py::arg("space"))
      .def("writes", &writes_of);
  py::class_<WriterSnapshot, std::shared_ptr<WriterSnapshot>>(module, "WriterSnapshot", "One writer's live batches.")
      .def_property_readonly("writer", [](const WriterSnapshot& self) { return py::bytes(self.writer); })
      .def_readonly("seen", &WriterSnapshot::seen)
      .def_readonly("digest", &WriterSnapshot::digest)
      .def_readonly("fingerprint", &WriterSnapshot::fingerprint)
      .def("edges", &WriterSnapshot::edges)
      .def("batch_after", &WriterSnapshot::batch_after, py::arg("seq"));
  module.def(
      "digest_of_numbers", [](const spaces::Edges& numbers) { return spaces::digest_of(numbers); }, py::arg("numbers"),
      "A 63-bit hash of a set of numbers.");
}

}  // namespace

[[gnu::cold]] void register_dot_store(py::module_& module) {
  register_values(module);
  const py::arg collection("collection");
  const py::arg now("now_ms");
  py::class_<DotStore>(module, "DotStore", "The CRDT behind the maps, sets and counters of a space.")
      .def(py::init(&make_store), py::arg("space"), py::arg("writer"), py::arg("sign"))
      .def("get", &get, collection, py::arg("key"))
      .def("size", &DotStore::size, collection)
      .def("keys", &DotStore::keys, collection, py::arg("limit"))
      .def("collections", &DotStore::collections)
      .def("used_bytes", &DotStore::used_bytes)
      .def("seen", &DotStore::seen, py::arg("writer"))
      .def("fingerprint", &DotStore::fingerprint)
      .def("write", &write, collection, py::arg("values"), now)
      .def("apply", &apply, py::arg("batch").none(false), now, py::arg("changes"))
      .def("merge", &merge, py::arg("deltas"), now, py::arg("changes"))
      .def("restore", &DotStore::restore, py::arg("batch").none(false), now)
      .def("snapshot", &DotStore::snapshot)
      .def("take_rows", &take_rows)
      .attr("ENTRY_OVERHEAD_BYTES") = spaces::kEntryOverheadBytes;
}

}  // namespace peercore::bindings
