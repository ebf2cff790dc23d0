#include "peercore/dht/message.hpp"

#include <gtest/gtest.h>

#include "dht/network.hpp"

namespace peercore::dht::testing {
namespace {

using namespace std::string_literals;

std::string framed(char kind, const std::string& body) { return kind + std::string(20, 't') + body; }
std::string id_field() { return "\xC4\x14" + std::string(20, 'i'); }

TEST(Message, WritesAndReadsThePingOfThePackage) {
  const std::string ping = framed(0, "\x92\xA4ping\x91" + id_field());
  EXPECT_EQ(write_request(std::get<Request>(parse_datagram(ping + "ignored"))), ping);
}

TEST(Message, EveryTruncationIsMalformed) {
  const std::vector<Contact> contacts{{{1}, Network::endpoint(1)}, {{2}, *Endpoint::parse("::1", 9)}};
  for (const std::string& whole :
       {write_request({{}, Method::store, {}, {}, text("v")}), write_request({{}, Method::stun, {}, {}, {}}),
        write_contacts({}, contacts), write_value({}, text("v")), write_id({}, {})}) {
    EXPECT_NE(parse_datagram(whole).index(), 0U);
    for (std::size_t size = 0; size < whole.size(); ++size) {
      EXPECT_EQ(parse_datagram(whole.substr(0, size)).index(), 0U) << size;
    }
  }
}

TEST(Message, AValueThatWouldBreakAPlainReaderIsMalformed) {
  for (const std::string& value : {"\x80"s, "\x90"s, "\xC0"s, "\xA1\xFF"s, "\xA2\xC0\x80"s, "\xA3\xED\xA0\x80"s,
                                   text(std::string(kMaxValueBytes + 1, 'x'))}) {
    EXPECT_EQ(parse_datagram(write_request({{}, Method::store, {}, {}, value})).index(), 0U);
    EXPECT_EQ(std::get<Response>(parse_datagram(write_value({}, value))).value, "");
  }
}

TEST(Message, UnusableContactsAreLeftOut) {
  const std::string good = "\x93" + id_field() + "\xA3::1\x09";
  const std::string bad = "\x93\xC4\x01x\xA3::1\x09" + ("\x93" + id_field() + "\xA2::\x09") + "\x93\xC0\x91\x01\x80";
  EXPECT_EQ(std::get<Response>(parse_datagram(framed(1, "\x94" + bad + good))).contacts.size(), 1U);
}

}  // namespace
}  // namespace peercore::dht::testing
