#include <algorithm>
#include <array>
#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <tuple>
#include <utility>
#include <vector>

#include "base/bindings.hpp"
#include "onion/circuit_carrier.hpp"
#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/random.hpp"
#include "peercore/onion/circuit_stream.hpp"
#include "peercore/onion/packet_reader.hpp"
#include "peercore/onion/packet_writer.hpp"
#include "peercore/onion/reply_block.hpp"

namespace peercore::bindings {
namespace {

namespace py = pybind11;

using namespace onion;

/// Peer id, number of the onion key, the key, milliseconds of delay.
using HopTuple = std::tuple<std::string, std::uint8_t, std::string, std::int64_t>;

constexpr std::array<const char*, kRefusals> kRefusalNames = {"accepted", "size",    "unknown_key", "forged",
                                                              "replayed", "crowded", "malformed",   "garbled"};

py::bytes to_bytes(std::string_view text) { return {text.data(), text.size()}; }

std::array<std::uint8_t, 32> read_32(std::string_view bytes, const char* what) {
  std::array<std::uint8_t, 32> read{};
  if (bytes.size() != read.size()) {
    throw py::value_error(std::string(what) + " has 32 bytes, not " + std::to_string(bytes.size()));
  }
  std::copy(bytes.begin(), bytes.end(), read.begin());
  return read;
}

std::vector<Hop> read_path(const std::vector<HopTuple>& given) {
  std::vector<Hop> path;
  path.reserve(given.size());
  for (const auto& [id, number, key, delay_ms] : given) {
    path.push_back(
        {read_32(id, "a peer id"), number, read_32(key, "an onion key"), std::chrono::milliseconds(delay_ms)});
  }
  return path;
}

py::bytes packet_or_raise(const Result<void>& written, const std::string& packet) {
  check(written);
  return to_bytes(packet);
}

/// What one node makes and takes of onion packets, and its keys. Thread safety: the GIL.
class OnionCodec {
 public:
  OnionCodec() { add_key(); }

  // A few keys lead to the same secret whoever uses them, so that none is made with them.
  static bool is_key(std::string_view key) {
    static const crypto::DhKeyPair anybodys{crypto::Secret()};
    return static_cast<bool>(anybodys.agree(read_32(key, "an onion key")));
  }

  void add_key() { reader_.add_key(value_or_raise(crypto::DhKeyPair::generate())); }
  [[nodiscard]] py::tuple key() const {
    return py::make_tuple(reader_.key_number(), to_bytes(crypto::view_of(reader_.public_key())));
  }
  [[nodiscard]] std::size_t packets_seen() const noexcept { return reader_.packets_seen(); }

  py::bytes write(const std::vector<HopTuple>& path, std::string_view content) {
    std::string packet;
    const Randomness random = value_or_raise(Randomness::draw());
    return packet_or_raise(write_packet(cipher_, read_path(path), content, size_for(content), random, packet), packet);
  }

  py::tuple make_reply_block(const std::vector<HopTuple>& path, std::string_view id) {
    crypto::Secret key;
    const Result<void> drawn = crypto::draw_random(key.bytes);
    const Randomness random = value_or_raise(drawn ? Randomness::draw() : Result<Randomness>(drawn.error()));
    const MadeReplyBlock made =
        value_or_raise(onion::make_reply_block(cipher_, read_path(path), read_32(id, "an id"), key, random));
    std::string block(ReplyBlock::kBytes, '\0');
    made.block.write(block.data());
    return py::make_tuple(to_bytes(block), made.keys);
  }

  py::tuple write_answer(std::string_view block, std::string_view content) {
    if (block.size() != ReplyBlock::kBytes) {
      throw py::value_error("a reply block has " + std::to_string(ReplyBlock::kBytes) + " bytes, not " +
                            std::to_string(block.size()));
    }
    std::string packet;
    const ReplyBlock read = ReplyBlock::read(block.data());
    const Result<void> written = onion::write_answer(cipher_, read, content, size_for(content), packet);
    return py::make_tuple(to_bytes(crypto::view_of(read.first)), packet_or_raise(written, packet));
  }

  py::object read_answer(const ReplyKeys& keys, std::string payload) {
    std::string_view content;
    if (payload.size() <= kContentAt || !onion::read_answer(cipher_, keys, payload.data(), payload.size(), content)) {
      return py::none();
    }
    return to_bytes(content);
  }

  py::tuple open_circuit(const std::vector<HopTuple>& path, std::string_view content, std::size_t longest_body) {
    std::string packet;
    const Randomness random = value_or_raise(Randomness::draw());
    CircuitEnd end = value_or_raise(CircuitEnd::open(cipher_, read_path(path), content, random, packet));
    return py::make_tuple(to_bytes(packet), std::make_unique<CircuitStream>(std::move(end), longest_body));
  }

  py::object open(std::string packet) {
    const PacketReader::Opened opened = reader_.open(packet);
    if (opened.refusal != Refusal::none) {
      return py::none();
    }
    const Instruction& said = opened.instruction;
    const std::string_view whole = packet;
    const auto tell = [&](std::string_view rest, const py::object& keys) {
      return py::make_tuple(static_cast<int>(said.kind), said.delay.count(), to_bytes(crypto::view_of(said.id)),
                            to_bytes(rest), keys);
    };
    switch (said.kind) {
      case Instruction::Kind::pass_on:
        return tell(whole, py::none());
      case Instruction::Kind::deliver:
        return tell(opened.content, py::none());
      case Instruction::Kind::answer:
        return tell(whole.substr(kHeaderBytes), py::none());
      case Instruction::Kind::extend:
        return tell(whole, py::cast(opened.circuit));
      case Instruction::Kind::accept:
        return tell(opened.content, py::cast(opened.circuit));
    }
    return py::none();
  }

  [[nodiscard]] py::dict refused() const {
    py::dict counts;
    for (std::size_t reason = 1; reason < kRefusals; ++reason) {
      counts[kRefusalNames[reason]] = reader_.refused(static_cast<Refusal>(reason));
    }
    return counts;
  }

  bool alike = false;

 private:
  [[nodiscard]] std::size_t size_for(std::string_view content) const noexcept {
    const std::size_t size = packet_size_for(content.size());
    return alike || size == 0 ? kPacketSizes.back() : size;  // which refuses what is too large, and says why
  }

  PacketReader reader_;
  LayerCipher cipher_;
};

py::list cut_cells(CircuitStream& stream, CircuitId id) {
  std::array<char, kCellBytes> cell;
  py::list cells;
  while (stream.waiting() > 0) {
    check(stream.cut(id, cell.data()));
    cells.append(to_bytes({cell.data(), cell.size()}));
  }
  return cells;
}

void check_room(const CircuitLine& line, bool written) {
  if (!written) {
    throw_error({Errc::link_queue_full, std::to_string(CircuitLine::kMostWaiting >> 20U) + " MB wait for the peer " +
                                            line.neighbour() + " already"});
  }
}

py::object read_cell(CircuitStream& stream, std::string_view cell) {
  std::array<char, kCellBytes> copy;
  if (cell.size() != copy.size()) {
    throw py::value_error("a cell has " + std::to_string(copy.size()) + " bytes, not " + std::to_string(cell.size()));
  }
  cell.copy(copy.data(), copy.size());
  const Result<std::vector<CircuitStream::Frame>> read = stream.read(copy.data());
  if (!read) {
    return py::none();
  }
  py::list frames;
  for (const auto& [number, body] : read.value()) {
    frames.append(py::make_tuple(number, to_bytes(body)));
  }
  return frames;
}

}  // namespace

void register_onion(py::module_& module) {
  module.attr("CELL_BYTES") = kCellBytes;
  module.attr("CELL_TYPE") = kCellType;
  const py::class_<CircuitKeys> circuit_keys(module, "CircuitKeys", "The keys of one node of a circuit.");
  py::class_<CircuitStream>(module, "CircuitStream", "The frames of a circuit at one of its ends.")
      .def(py::init([](const CircuitKeys& keys, std::size_t longest_body) {
             return CircuitStream(value_or_raise(CircuitEnd::accept(keys)), longest_body);
           }),
           py::arg("keys"), py::arg("longest_body"))
      .def(
          "write",
          [](CircuitStream& self, std::uint64_t number, std::string_view body) {
            self.write({number, body});
            return self.waiting();
          },
          py::arg("number"), py::arg("body"), "Note a frame. Return how many bytes wait to be cut.")
      .def("cut", &cut_cells, py::arg("id"), "Return the cells that carry what waits.")
      .def("read", &read_cell, py::arg("cell"),
           "Return number and body of the frames that a cell completes. None when it is not the next one: the circuit "
           "is "
           "of no use any more.");
  py::class_<CircuitLine, std::shared_ptr<CircuitLine>>(
      module, "CircuitLine", "A circuit that ends at a node: frames to and from the neighbour over which it leads.")
      .def_property_readonly("neighbour", &CircuitLine::neighbour, "Peer id.")
      .def_property_readonly("id", &CircuitLine::id, "Of the circuit, on the link to the neighbour.")
      .def_property_readonly(
          "heard", [](const CircuitLine& self) { return self.heard().count(); },
          "When the last cell came, or when this was made: seconds on the loop's clock, a few milliseconds behind.")
      .def(
          "write",
          [](CircuitLine& self, std::uint64_t number, std::string_view body) {
            check_room(self, self.write({number, body}));
          },
          py::arg("number"), py::arg("body"),
          "Send a frame. Raises SendQueueFull when 16 MB wait. Does nothing after `close`.")
      .def(
          "ask",
          [](CircuitLine& self, std::uint64_t number, std::string_view body, const py::object& answer) {
            check_room(self, self.ask({number, body}, answer.ptr()));
          },
          py::arg("number"), py::arg("body"), py::arg("answer"),
          "The same; the frame of this number that comes back completes the LoopFuture `answer`.")
      .def("forget", &CircuitLine::forget, py::arg("number"),
           "Nobody waits for an answer any more. False if the question has not left: `close` keeps it from leaving.")
      .def("close", &CircuitLine::close, "Let nothing go or come any more.");
  module.attr("ONION_ROOM") = content_room(kPacketSizes.back());
  module.attr("ONION_BLOCK_BYTES") = ReplyBlock::kBytes;
  const py::class_<ReplyKeys> reply_keys(module, "ReplyKeys", "What reads the answer to one reply block.");
  py::class_<OnionCodec>(module, "OnionCodec", "The onion packets of one node (docs/onion.md).")
      .def(py::init<>())
      .def_static("is_key", &OnionCodec::is_key, py::arg("key"), "Whether packets can be made for 32 bytes.")
      .def("add_key", &OnionCodec::add_key, "Draw a key for packets that are made from now on; the three newest stay.")
      .def_property_readonly("key", &OnionCodec::key, "Number and public half of the newest key.")
      .def_property_readonly("packets_seen", &OnionCodec::packets_seen, "Packets that came for it.")
      .def("write", &OnionCodec::write, py::arg("path"), py::arg("content"),
           "Return the packet for the first hop of a path of (peer id, number, key, milliseconds of delay).")
      .def_readwrite("alike", &OnionCodec::alike, "Whether all packets have the largest size, whatever is in them.")
      .def("make_reply_block", &OnionCodec::make_reply_block, py::arg("path"), py::arg("id"),
           "Return a reply block, whose answer comes along the path, and its ReplyKeys.")
      .def("write_answer", &OnionCodec::write_answer, py::arg("block"), py::arg("content"),
           "Return who gets the answer's packet, and the packet.")
      .def("read_answer", &OnionCodec::read_answer, py::arg("keys"), py::arg("payload"),
           "Return the content of an answer, None if it was changed on the way.")
      .def("open_circuit", &OnionCodec::open_circuit, py::arg("path"), py::arg("content"), py::arg("longest_body"),
           "Return the packet that begins a circuit along a path, and this node's end of it.")
      .def("open", &OnionCodec::open, py::arg("packet"),
           "Return what to do, milliseconds of delay, an id, the packet, content or payload, and a circuit's keys or "
           "None; only None if refused.")
      .def("refused", &OnionCodec::refused, "Return a new dict: reason -> packets refused for it.");
}

}  // namespace peercore::bindings
