#include "base/large_bytes.hpp"

#include <algorithm>

#include "peercore/base/large_memory.hpp"

namespace peercore::bindings {
namespace {

std::size_t size_of(const Ref& object) noexcept { return static_cast<std::size_t>(PyBytes_GET_SIZE(object.get())); }

// Somebody may have asked for the hash of what was in it.
void forget_hash(PyObject* object) noexcept {
#pragma GCC diagnostic push
#pragma GCC diagnostic ignored "-Wdeprecated-declarations"
  reinterpret_cast<PyBytesObject*>(object)->ob_shash = -1;
#pragma GCC diagnostic pop
}

}  // namespace

Ref LargeBytes::make(std::size_t size) noexcept {
  asked_at_ = loop_.now();
  if (Ref again = take(size)) {
    return again;
  }
  Ref made = Ref::steal(PyBytes_FromStringAndSize(nullptr, static_cast<Py_ssize_t>(size)));
  if (!made) {
    PyErr_Clear();
    return made;
  }
  if (size < 2 * kLargePage) {
    bring_in(PyBytes_AS_STRING(made.get()), size);
  } else {  // who says that so much will come has to send it
    prefer_large_pages(PyBytes_AS_STRING(made.get()), size);
  }
  keep(made, size);
  return made;
}

Ref LargeBytes::take(std::size_t size) noexcept {
  const auto found = std::find_if(kept_.begin(), kept_.end(), [size](const Ref& each) {
    return Py_REFCNT(each.get()) == 1 && size_of(each) == size;
  });
  if (found == kept_.end()) {
    return {};
  }
  forget_hash(found->get());
  return Ref::share(found->get());
}

void LargeBytes::keep(const Ref& made, std::size_t size) noexcept {
  if (size > kMostBytes / 2) {
    return;
  }
  while (bytes_ + size > kMostBytes || kept_.size() == kMostObjects) {
    bytes_ -= size_of(kept_.front());
    kept_.erase(kept_.begin());
  }
  if (kept_.empty()) {
    timer_ = loop_.schedule(asked_at_ + kKept, *this);
  }
  kept_.push_back(Ref::share(made.get()));
  bytes_ += size;
}

void LargeBytes::on_timer(net::Timer /*timer*/, std::uint64_t /*tag*/) {
  if (loop_.now() < asked_at_ + kKept) {
    timer_ = loop_.schedule(asked_at_ + kKept, *this);
  } else {
    clear();
  }
}

void LargeBytes::clear() noexcept {
  loop_.cancel(timer_);
  kept_.clear();
  bytes_ = 0;
}

}  // namespace peercore::bindings
