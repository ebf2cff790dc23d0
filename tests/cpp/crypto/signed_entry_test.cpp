#include "peercore/crypto/signed_entry.hpp"

#include <gtest/gtest.h>

#include <set>
#include <string>
#include <vector>

#include "peercore/base/hex.hpp"
#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/sha256.hpp"

namespace peercore::crypto {
namespace {

using Texts = std::vector<std::string_view>;

const Texts kCapabilities = {"review", "code"};
const std::vector<ClockCount> kClock = {{"node-a", 3}, {"node-b", 1}};

// v1.2's test vector, with something in the fields that v1 leaves out.
SignedEntry entry() {
  SignedEntry made;
  made.entity_id = "agent-1";
  made.endpoint = "http://localhost:8001";
  made.capabilities = kCapabilities;
  made.version = 1;
  made.registered_at = "2026-01-02T03:04:05.678900+00:00";
  made.node_id = "node-a";
  made.public_key = "key";
  made.entity_name = "Agent";
  made.status = "active";
  made.clock = kClock;
  made.hlc_ms = 17;
  made.hlc_counter = 2;
  return made;
}

std::string content(const SignedEntry& of, SignatureScheme scheme, std::string_view signature = "signature") {
  std::string room = "what was there";
  return std::string(write_content(of, signature, scheme, room));
}

std::vector<SignedEntry> changed_in_what_v1_covers() {
  static const Texts other = {"review", "cod"};
  std::vector<SignedEntry> changed(6, entry());
  changed[0].entity_id = "agent-2";
  changed[1].endpoint = "http://localhost:8002";
  changed[2].capabilities = other;
  changed[3].version = 2;
  changed[4].registered_at = "2026-01-02T03:04:05.678901+00:00";
  changed[5].node_id = "node-b";
  return changed;
}

std::vector<SignedEntry> changed_in_what_v2_covers_too() {
  static const std::vector<ClockCount> other = {{"node-a", 4}, {"node-b", 1}};
  std::vector<SignedEntry> changed(6, entry());
  changed[0].entity_name = "agent";
  changed[1].status = "tombstone";
  changed[2].clock = other;
  changed[3].hlc_ms = 18;
  changed[4].hlc_counter = 3;
  changed[5].public_key = "another";
  return changed;
}

// The values are those of Python's json.dumps and hashlib.
TEST(CapabilitiesHash, is_that_of_the_sorted_json_list) {
  EXPECT_EQ(capabilities_hash(kCapabilities), "bc299e41f3d732cd");
  EXPECT_EQ(capabilities_hash(Texts{"b", "a"}), "3554d2b8a1e34099");
  EXPECT_EQ(capabilities_hash(Texts{"a", "b"}), "3554d2b8a1e34099");
  EXPECT_EQ(capabilities_hash(Texts{}), "4f53cda18c2baa0c");
  const std::string quoted("q\"\\\n\t\0\x7f/", 8);
  EXPECT_EQ(capabilities_hash(Texts{"\xc3\xa9", "z", "\xf0\x9f\x98\x80", "\xef\xbf\xbf", quoted}), "d6ea9f0e7343c79c");
}

TEST(SignedEntry, v1_is_the_v12_payload_and_digest) {
  const std::string payload = v1_payload(entry()).value();
  EXPECT_EQ(payload, "agent-1|http://localhost:8001|bc299e41f3d732cd|1|2026-01-02T03:04:05.678900+00:00|node-a");
  EXPECT_EQ(to_hex(signed_message(entry(), SignatureScheme::v1).value()),
            "d4434f25edd09f08acdec4609c23cde149efb4c4dd49bcd71953709e687c8bd4");
}

TEST(SignedEntry, v1_refuses_its_delimiter_in_a_text) {
  for (const std::string_view name : {"entity_id", "endpoint", "node_id"}) {
    SignedEntry made = entry();
    (name == "entity_id" ? made.entity_id : name == "endpoint" ? made.endpoint : made.node_id) = "a|b";
    const Result<std::string> refused = signed_message(made, SignatureScheme::v1);
    ASSERT_FALSE(refused.ok());
    EXPECT_EQ(refused.error().code, Errc::invalid_argument);
    EXPECT_TRUE(refused.error().message().starts_with(name));
    EXPECT_TRUE(signed_message(made, SignatureScheme::v2).ok());
  }
}

TEST(SignedEntry, each_scheme_covers_its_fields) {
  std::set<std::string> v1 = {signed_message(entry(), SignatureScheme::v1).value()};
  std::set<std::string> v2 = {signed_message(entry(), SignatureScheme::v2).value()};
  for (const SignedEntry& changed : changed_in_what_v1_covers()) {
    EXPECT_TRUE(v1.insert(signed_message(changed, SignatureScheme::v1).value()).second);
    EXPECT_TRUE(v2.insert(signed_message(changed, SignatureScheme::v2).value()).second);
  }
  for (const SignedEntry& changed : changed_in_what_v2_covers_too()) {
    EXPECT_FALSE(v1.insert(signed_message(changed, SignatureScheme::v1).value()).second);
    EXPECT_TRUE(v2.insert(signed_message(changed, SignatureScheme::v2).value()).second);
  }
}

TEST(SignedEntry, v2_keeps_neighbours_apart) {
  const Texts one = {"ab", "c"}, other = {"a", "bc"}, none = {}, empty = {""};
  std::set<std::string> payloads;
  for (const Texts* texts : {&one, &other, &none, &empty}) {
    SignedEntry made = entry();
    made.capabilities = *texts;
    payloads.insert(v2_payload(made));
  }
  SignedEntry shifted = entry();
  shifted.entity_id = "agent-1h";
  shifted.endpoint = "ttp://localhost:8001";
  payloads.insert(v2_payload(shifted));
  payloads.insert(v2_payload(entry()));
  EXPECT_EQ(payloads.size(), 6U);
}

// Held here so that a change of the layout, which would end every signature, does not go unseen.
TEST(SignedEntry, v2_message_stays_as_documented) {
  const std::string message = signed_message(entry(), SignatureScheme::v2).value();
  EXPECT_EQ(message.substr(0, 18), "peercore-entry-v2\n");
  EXPECT_EQ(message.size(), 18U + 32U);
  EXPECT_EQ(message.substr(18), view_of(sha256(v2_payload(entry()))));
  EXPECT_EQ(to_hex(v2_payload(entry())).substr(0, 22), "000000076167656e742d31");
  EXPECT_EQ(to_hex(view_of(sha256(v2_payload(entry())))),
            "e663ac2a5d12fdac75f88867f8f68811fec8ba11587a7ff9a8f40174c1782493");
}

TEST(SignedEntry, content_differs_wherever_the_answer_could) {
  std::set<std::string> seen;
  for (const SignatureScheme scheme : {SignatureScheme::v1, SignatureScheme::v2}) {
    EXPECT_TRUE(seen.insert(content(entry(), scheme)).second);
    EXPECT_TRUE(seen.insert(content(entry(), scheme, "another")).second);
    for (const SignedEntry& changed : changed_in_what_v1_covers()) {
      EXPECT_TRUE(seen.insert(content(changed, scheme)).second);
    }
  }
  for (const SignedEntry& changed : changed_in_what_v2_covers_too()) {
    EXPECT_TRUE(seen.insert(content(changed, SignatureScheme::v2)).second);
  }
  SignedEntry other_key = entry();
  other_key.public_key = "another";
  EXPECT_TRUE(seen.insert(content(other_key, SignatureScheme::v1)).second);
}

TEST(SignedEntry, size_is_bounded) {
  const std::string large(1000, 'x');
  const Texts many(10, large);
  SignedEntry made = entry();
  made.capabilities = many;
  EXPECT_EQ(check_size(made, 10'000).error().code, Errc::invalid_argument);
  EXPECT_TRUE(check_size(made, 11'000).ok());
  made = entry();
  made.entity_name = large;
  EXPECT_FALSE(check_size(made, 1000).ok());
  EXPECT_TRUE(check_size(entry()).ok());
}

}  // namespace
}  // namespace peercore::crypto
