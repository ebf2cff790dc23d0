// Records of two writers, as news and in merges. Each step is a byte of flags, a byte of length and the record.

#include <cstdlib>

#include "peercore/link/varint.hpp"
#include "peercore/spaces/dot_store.hpp"

namespace {

using namespace peercore::spaces;  // NOLINT(google-build-using-namespace)

void require(bool condition) {
  if (!condition) {
    std::abort();
  }
}

void take_step(DotStore& store, unsigned flags, std::string_view record) {
  const std::string writer(kWriterBytes, (flags & 1U) == 0 ? 'a' : 'b');
  const auto observer = [](std::string_view collection, const auto&...) { require(!collection.empty()); };
  const BatchPtr batch = Batch::parse(writer, record);
  if (!batch) {
    const DotStore::Delta delta{writer, flags, Edges(record.begin(), record.end()), {}};
    store.merge({&delta, 1}, 0, observer);
  } else if ((flags & 2U) == 0) {
    static_cast<void>(store.apply(batch, 0, observer));
  } else {
    require(!batch->verify("") && batch->pruned(flags) != nullptr);
    store.restore(batch, 0);
  }
}

}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
  DotStore store("", "", nullptr);
  for (peercore::link::Reader input({reinterpret_cast<const char*>(data), size}); !input.empty();) {
    const unsigned flags = input.byte();
    take_step(store, flags, input.take(input.byte()));
  }
  DotStore restored("", "", nullptr);
  for (const auto& writer : store.snapshot()) {
    require(digest_of(writer->edges()) == writer->digest);
    for (const BatchPtr& batch : writer->batches) {
      restored.restore(batch, 0);
    }
  }
  require(restored.fingerprint() == store.fingerprint() && restored.used_bytes() == store.used_bytes());
  return 0;
}
