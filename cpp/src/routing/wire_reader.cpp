#include "peercore/routing/wire_reader.hpp"

#include <charconv>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <utility>
#include <vector>

#include "peercore/base/iso_time.hpp"
#include "peercore/routing/forwarding.hpp"
#include "peercore/wire/json/scan.hpp"
#include "peercore/wire/json/value.hpp"

namespace peercore::routing {
namespace {

// Consumes tokens from the start of a text. Each method returns whether its token was there.
class Cursor {
 public:
  explicit Cursor(std::string_view text) noexcept : rest_(text) {}

  bool literal(std::string_view text) noexcept {
    const bool there = rest_.starts_with(text);
    rest_.remove_prefix(there ? text.size() : 0);
    return there;
  }

  template <class Text>
  bool name(Text& out, std::size_t longest = Forwarding::kMaxIdBytes) {
    out = quoted();
    return !out.empty() && out.size() <= longest;
  }

  template <class Text>
  bool names(std::vector<Text>& out) {
    out.clear();
    bool more = literal("[");
    while (more && out.size() < Forwarding::kMaxPathLength && name(out.emplace_back())) {
      if (literal("]")) {
        return true;
      }
      more = literal(", ");
    }
    return false;
  }

  // Not below zero.
  template <class Integer>
  bool count(Integer& out) noexcept {
    const auto [end, error] = std::from_chars(rest_.data(), rest_.data() + rest_.size(), out);
    const auto digits = static_cast<std::size_t>(end - rest_.data());
    if (error != std::errc{} || rest_.front() == '-' || (rest_.front() == '0' && digits > 1)) {
      return false;
    }
    rest_.remove_prefix(digits);
    return true;
  }

  bool time(std::int64_t& us) {
    const auto found = parse_iso(quoted());
    us = found ? found->us : 0;
    return found.has_value();
  }

  // The last value of the outermost object.
  bool payload(std::string_view& out) {
    if (!rest_.starts_with('{') || !rest_.ends_with("}}")) {
      return false;
    }
    out = rest_.substr(0, rest_.size() - 1);
    return wire::json::is_json(out);
  }

 private:
  // Empty if it has escapes or non-ASCII characters.
  std::string_view quoted() noexcept {
    if (!literal("\"")) {
      return {};
    }
    const std::string_view text(rest_.data(), wire::json::plain_end(rest_.data(), rest_.data() + rest_.size()));
    rest_.remove_prefix(text.size());
    return literal("\"") ? text : std::string_view();
  }

  std::string_view rest_;
};

bool read_extension(Cursor& at, HopMessage& message) {
  HopExtension found;
  if ((at.literal(R"(, "via": )") && !at.names(found.via)) ||
      (at.literal(R"(, "signature": )") && !at.name(found.signature, Forwarding::kMaxSignatureBytes))) {
    return false;
  }
  if (!found.via.empty() || !found.signature.empty()) {
    message.extension = std::make_unique<HopExtension>(std::move(found));
  }
  return true;
}

}  // namespace

bool read_wire(std::string_view text, std::vector<std::string_view>& path, HopMessage& message) {
  Cursor at(text);
  const auto read_path = [&] {
    const bool found = at.names(path);
    message.path = path;
    return found;
  };
  return at.literal(R"({"message_id": )") && at.name(message.id) &&                                 //
         at.literal(R"(, "forward": {"original_sender": )") && at.name(message.original_sender) &&  //
         at.literal(R"(, "final_destination": )") && at.name(message.final_destination) &&          //
         at.literal(R"(, "path": )") && read_path() &&                                              //
         at.literal(R"(, "hop_count": )") && at.count(message.hop_count) &&                         //
         at.literal(R"(, "max_hops": )") && at.count(message.max_hops) &&                           //
         at.literal(R"(, "ttl": )") && at.count(message.ttl_s) &&                                   //
         at.literal(R"(, "expires_at": )") && at.time(message.expires_us) &&                        //
         read_extension(at, message) &&                                                             //
         at.literal(R"(}, "payload": )") && at.payload(message.payload);
}

}  // namespace peercore::routing
