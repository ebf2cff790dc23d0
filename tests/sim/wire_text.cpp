#include "sim/wire_text.hpp"

#include <array>
#include <cstdio>
#include <string_view>

namespace peercore::registry::sim {
namespace {

std::string json_string(std::string_view text) { return '"' + std::string(text) + '"'; }

std::string field(std::string_view name, const std::string& value) { return json_string(name) + ": " + value; }

template <class Items, class Text>
std::string joined(const Items& items, Text&& text) {
  std::string all;
  for (const auto& item : items) {
    all += (all.empty() ? "" : ", ") + text(item);
  }
  return all;
}

std::string hex(std::uint64_t fingerprint) {
  std::array<char, 17> digits{};
  std::snprintf(digits.data(), digits.size(), "%016llx", static_cast<unsigned long long>(fingerprint));
  return json_string(digits.data());
}

std::string time(ZonedTime time) {
  std::string text;
  append_iso(time, text);
  return json_string(text);
}

std::string clock(const crdt::ClockView& clock) {
  std::string all;
  for (const crdt::ClockView::Item item : clock) {
    all += (all.empty() ? "" : ", ") + field(item.node, std::to_string(item.count));
  }
  return '{' + all + '}';
}

std::string texts(const crdt::TextList& list) {
  std::string all;
  for (const std::string_view text : list) {
    all += (all.empty() ? "" : ", ") + json_string(text);
  }
  return '[' + all + ']';
}

std::string entry_text(const crdt::Entry& entry) {
  const crdt::EntryView view = entry.view();
  const bool active = view.status == crdt::Status::active;
  const std::array<std::string, 12> fields{
      field("entity_id", json_string(view.entity_id)),
      field("entity_name", json_string(view.entity_name)),
      field("endpoint", json_string(view.endpoint)),
      field("capabilities", texts(view.capabilities)),
      field("registered_at", time(view.registered_at)),
      field("last_heartbeat", time(view.last_heartbeat)),
      field("version", std::to_string(view.version)),
      field("node_id", json_string(view.node_id)),
      field("signature", view.is_signed ? json_string(view.signature) : "null"),
      field("status", json_string(active ? "active" : "tombstone")),
      field("vector_clock", clock(view.clock)),
      field("hlc", '[' + std::to_string(view.hlc.ms) + ", " + std::to_string(view.hlc.counter) + ']'),
  };
  return '{' + joined(fields, [](const std::string& text) { return text; }) + '}';
}

std::string digest_text(const testing::Message& message) {
  const auto version = [](const auto& item) { return field(item.first, std::to_string(item.second)); };
  std::string text = field("type", json_string("gossip_digest")) + ", " +
                     field("digest", '{' + joined(message.versions, version) + '}') + ", " + field("round", "1");
  if (message.stamps) {
    std::vector<std::string> parts;
    if (message.sketch) {
      parts.push_back(field("sketch", json_string(*message.sketch)));
    }
    if (message.accepts_heartbeats) {
      parts.push_back(field("accepts_heartbeats", "true"));
    }
    if (message.heartbeats) {
      parts.push_back(field("heartbeats", json_string(*message.heartbeats)));
    }
    if (!message.want.empty()) {
      parts.push_back(field("want", '[' + joined(message.want, hex) + ']'));
    }
    if (message.all) {
      parts.push_back(field("all", "true"));
    }
    text += ", " + field("stamps", '{' + joined(parts, [](const std::string& part) { return part; }) + '}');
  }
  return '{' + text + (message.reply ? ", " + field("reply", "true") : "") + '}';
}

}  // namespace

std::string wire_text(const testing::Message& message) {
  if (message.kind == Gossip::Effect::Kind::digest) {
    return digest_text(message);
  }
  return '{' + field("type", json_string("gossip_entries")) + ", " +
         field("entries", '[' + joined(message.entries, entry_text) + ']') + '}';
}

}  // namespace peercore::registry::sim
