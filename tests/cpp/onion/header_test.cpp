#include "peercore/onion/header.hpp"

#include <gtest/gtest.h>

#include <limits>
#include <string>
#include <vector>

#include "onion/test_nodes.hpp"

// That headers lead where they should is tested with whole packets, in packet_writer_test.cpp.
namespace peercore::onion {
namespace {

using std::chrono::milliseconds;
using testing::TestNodes;

class HeaderTest : public ::testing::Test {
 protected:
  [[nodiscard]] std::string error_of(const std::vector<Hop>& path) {
    const Result<Header> made = make_header(cipher, path, {}, random);
    if (made) {
      return "";
    }
    EXPECT_EQ(made.error().code, Errc::invalid_argument);
    return made.error().detail;
  }

  TestNodes nodes{7};
  LayerCipher cipher;
  Randomness random = Randomness::draw().value();
};

TEST_F(HeaderTest, a_path_has_one_to_six_nodes) {
  EXPECT_EQ(error_of({}), "a path must have 1 to 6 nodes, got 0");
  EXPECT_EQ(error_of(nodes.path(1)), "");
  EXPECT_EQ(error_of(nodes.path(6)), "");
  EXPECT_EQ(error_of(nodes.path(7)), "a path must have 1 to 6 nodes, got 7");
}

TEST_F(HeaderTest, a_path_comes_to_no_node_twice) {
  std::string id;
  for (int i = 0; i < 32; ++i) {
    id += "02";
  }
  EXPECT_EQ(error_of(nodes.path({2, 1, 2})), "the path visits a node twice: " + id);
}

TEST_F(HeaderTest, a_delay_fits_its_field) {
  std::vector<Hop> path = nodes.path(2);
  path[1].delay = kMaxDelay;
  EXPECT_EQ(error_of(path), "");
  path[1].delay = kMaxDelay + milliseconds(1);
  EXPECT_EQ(error_of(path), "a delay must be 0 to 65535 ms, got 65536");
  path[1].delay = milliseconds(-1);
  EXPECT_EQ(error_of(path), "a delay must be 0 to 65535 ms, got -1");
}

TEST_F(HeaderTest, a_key_of_low_order_is_none) {
  std::vector<Hop> path = nodes.path(2);
  path[1].key.fill(0);
  EXPECT_NE(error_of(path).find("is invalid: the peer's key is a point of low order"), std::string::npos);
}

TEST_F(HeaderTest, is_made_of_what_was_drawn_and_nothing_else) {
  const auto bytes = [&](const Randomness& drawn) {
    return make_header(cipher, nodes.path(3), {}, drawn).value().bytes;
  };
  EXPECT_EQ(bytes(random), bytes(random));
  EXPECT_NE(bytes(random), bytes(Randomness::draw().value()));
}

}  // namespace
}  // namespace peercore::onion
