#include "peercore/crdt/vector_clock.hpp"

namespace peercore::crdt {
namespace {

// Calls `visit(node, count in a, count in b)` for every node of the two, in the order of names. Zero is absent.
template <class Visit>
void walk(const ClockView& a, const ClockView& b, Visit&& visit) {
  auto left = a.begin();
  auto right = b.begin();
  while (left != a.end() || right != b.end()) {
    int order = left == a.end() ? 1 : -1;
    if (left != a.end() && right != b.end()) {
      order = (*left).node.compare((*right).node);
    }
    const std::string_view node = order <= 0 ? (*left).node : (*right).node;
    visit(node, order <= 0 ? (*left).count : 0, order >= 0 ? (*right).count : 0);
    if (order <= 0) {
      ++left;
    }
    if (order >= 0) {
      ++right;
    }
  }
}

}  // namespace

Causality compare(const ClockView& a, const ClockView& b) noexcept {
  if (a == b) {
    return Causality::equal;
  }
  bool is_before = false;
  bool is_after = false;
  walk(a, b, [&](std::string_view, std::int64_t in_a, std::int64_t in_b) {
    is_before = is_before || in_a < in_b;
    is_after = is_after || in_a > in_b;
  });
  if (is_before) {
    return is_after ? Causality::concurrent : Causality::before;
  }
  return is_after ? Causality::after : Causality::equal;
}

std::string with_count(const ClockView& clock, std::string_view node, std::int64_t count) {
  std::string one;
  ClockView::append(one, node, count);
  std::string bytes;
  bytes.reserve(clock.bytes().size() + one.size());
  walk(clock, ClockView(one, 1), [&](std::string_view name, std::int64_t before, std::int64_t) {
    const std::int64_t kept = name == node ? count : before;
    if (kept != 0) {
      ClockView::append(bytes, name, kept);
    }
  });
  return bytes;
}

}  // namespace peercore::crdt
