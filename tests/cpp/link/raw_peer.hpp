#pragma once

#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "link/test_node.hpp"
#include "peercore/link/frame.hpp"
#include "peercore/link/record.hpp"
#include "peercore/link/varint.hpp"

namespace peercore::link::testing {

/// A peer with valid keys that says whatever a test wants. Its identity is `node`'s; the link that it talks to dials.
class RawPeer {
 public:
  RawPeer(TestNode& node, Link& link, Seconds now) : link_(link), now_(now) {
    crypto::LinkHandshake handshake(node.identity(), node.verifier(),
                                    {crypto::LinkHandshake::Role::responder, {}, std::nullopt});
    while (!handshake.finished()) {
      const std::string bytes = take_output();
      std::string answer;
      const std::size_t taken = handshake.receive(bytes, answer).value();
      early_ += bytes.substr(taken);
      if (!answer.empty()) {
        static_cast<void>(link_.receive(answer, now_));
      }
    }
    peer_ = handshake.take_peer();
  }

  /// Sends one record with these frames.
  Result<void> send(std::string_view plaintext) {
    std::string sealed;
    static_cast<void>(peer_.send.seal(plaintext, sealed));
    return send_sealed(sealed);
  }
  Result<void> send_sealed(std::string_view sealed) {
    std::string record{static_cast<char>(sealed.size() >> 8U), static_cast<char>(sealed.size() & 0xFFU)};
    record += sealed;
    return link_.receive(record, now_);
  }

  /// What the link has written since, decrypted: the frames of each record. Does not follow changes of its key.
  std::vector<std::string> read() {
    std::string bytes = std::move(early_) + take_output();
    early_.clear();
    std::vector<std::string> records;
    std::string_view rest = bytes;
    while (!rest.empty()) {
      RecordReader::Sealed sealed;
      if (reader_.next(rest, sealed) != Violation::none || sealed.bytes.empty()) {
        break;
      }
      std::string plaintext(sealed.bytes.size() - crypto::NoiseCipher::kTagBytes, '\0');
      if (!peer_.receive.open(sealed.bytes, plaintext.data())) {
        break;
      }
      records.push_back(std::move(plaintext));
    }
    return records;
  }

  /// Greets as a session that knows nothing, and allows everything.
  Result<void> make_hello(std::uint8_t session = 9) {
    Hello hello;
    hello.session[0] = session;
    hello.turn = 1;
    for (Hello::LaneState& lane : hello.lanes) {
      lane.window = 1U << 30U;
    }
    return send(greeting_frame(hello));
  }
  static std::string greeting_frame(const Hello& hello) {
    std::string bytes(Hello::kMaxBytes, '\0');
    bytes.resize(static_cast<std::size_t>(write_hello(hello, bytes.data()) - bytes.data()));
    return static_cast<char>(FrameKind::hello) + number(bytes.size()) + bytes;
  }
  static std::string number(std::uint64_t value) {
    std::string bytes(kMaxVarint, '\0');
    bytes.resize(static_cast<std::size_t>(put_varint(bytes.data(), value) - bytes.data()));
    return bytes;
  }
  static std::string data_frame(std::string_view bytes, std::size_t lane = 0) {
    return static_cast<char>(first_byte(FrameKind::data, lane)) + number(bytes.size()) + std::string(bytes);
  }

  [[nodiscard]] crypto::NoiseCipher& sending() noexcept { return peer_.send; }

 private:
  std::string take_output() {
    std::string all;
    for (std::string_view bytes = link_.output(now_); !bytes.empty(); bytes = link_.output(now_)) {
      all += bytes;
      link_.sent(bytes.size());
    }
    return all;
  }

  Link& link_;
  Seconds now_;
  crypto::LinkPeer peer_ = no_peer();
  RecordReader reader_;
  std::string early_;

  static crypto::LinkPeer no_peer() {
    return {{},
            {},
            0,
            0,
            crypto::NoiseCipher::create({}, crypto::AesGcm::Use::seal).value(),
            crypto::NoiseCipher::create({}, crypto::AesGcm::Use::open).value()};
  }
};

}  // namespace peercore::link::testing
