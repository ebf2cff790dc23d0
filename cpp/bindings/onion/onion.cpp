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
#include "base/loop_future.hpp"
#include "node/node_host.hpp"
#include "peercore/base/clock.hpp"
#include "peercore/crypto/bytes.hpp"
#include "peercore/crypto/random.hpp"
#include "peercore/onion/circuit_carrier.hpp"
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
    throw py::value_error(std::string(what) + " must have 32 bytes, got " + std::to_string(bytes.size()));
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

/// Writes and opens one node's onion packets, and holds its keys. Thread safety: the GIL.
class OnionCodec {
 public:
  OnionCodec() { add_key(); }

  // Low-order points give the same secret with every private key, and are refused.
  static bool is_key(std::string_view key) {
    static const crypto::DhKeyPair any_key{crypto::Secret()};
    return static_cast<bool>(any_key.agree(read_32(key, "an onion key")));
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
      throw py::value_error("a reply block must have " + std::to_string(ReplyBlock::kBytes) + " bytes, got " +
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

  py::tuple open_circuit(const std::vector<HopTuple>& path, std::string_view content, std::size_t max_body) {
    std::string packet;
    const Randomness random = value_or_raise(Randomness::draw());
    CircuitEnd end = value_or_raise(CircuitEnd::open(cipher_, read_path(path), content, random, packet));
    return py::make_tuple(to_bytes(packet), std::make_unique<CircuitStream>(std::move(end), max_body));
  }

  py::object open(std::string packet) {
    const PacketReader::Opened opened = reader_.open(packet);
    if (opened.refusal != Refusal::none) {
      return py::none();
    }
    const Instruction& instruction = opened.instruction;
    const std::string_view whole = packet;
    const auto result = [&](std::string_view rest, const py::object& keys) {
      return py::make_tuple(static_cast<int>(instruction.kind), instruction.delay.count(),
                            to_bytes(crypto::view_of(instruction.id)), to_bytes(rest), keys);
    };
    switch (instruction.kind) {
      case Instruction::Kind::pass_on:
        return result(whole, py::none());
      case Instruction::Kind::deliver:
        return result(opened.content, py::none());
      case Instruction::Kind::answer:
        return result(whole.substr(kHeaderBytes), py::none());
      case Instruction::Kind::extend:
        return result(whole, py::cast(opened.circuit));
      case Instruction::Kind::accept:
        return result(opened.content, py::cast(opened.circuit));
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

/// Runs a CircuitCarrier on a node. Frames go to Python in lists of (neighbour, id, number, body).
class CircuitHook final : public ReceiveHook, private CircuitCarrier::Host {
 public:
  explicit CircuitHook(const py::object& on_frames)
      : on_frames_(Ref::share(on_frames.ptr())), carrier_(*this, value_or_raise(crypto::random_hash_key())) {}

  [[nodiscard]] CircuitCarrier& carrier() noexcept { return carrier_; }
  [[nodiscard]] Seconds now() override { return SystemClock::coarse_monotonic(); }
  void want_flush() override {
    if (host != nullptr) {
      host->want_batch();
    }
  }

 private:
  bool on_message(node::Peer& from, const link::Message& message) override {
    return carrier_.on_message(from.id, message);
  }
  bool run_callbacks() override {
    const Ref frames = std::move(frames_);
    return !frames || !on_frames_ || NodeHost::call(on_frames_, frames);
  }
  void flush() override { carrier_.flush(); }
  void on_room() override {
    if (carrier_.has_unsent()) {
      want_flush();
    }
  }
  void on_removed() override {
    carrier_.close();
    on_frames_ = {};  // it refers back to this, in a cycle that the garbage collector cannot see
  }

  [[nodiscard]] node::Peer* find(const std::string& id) { return host != nullptr ? host->node().find(id) : nullptr; }

  Result<link::Place> send(const std::string& to, std::string_view payload) override {
    node::Peer* const peer = find(to);
    if (peer == nullptr) {
      return Error{Errc::invalid_argument, "the peer " + to + " is no longer known"};
    }
    link::Message message{link::MessageKind::one_way, 0, kCellType, payload};
    message.compress = false;
    auto sent = host->node().send(*peer, message);
    if (sent) {
      host->node().hurry(*peer);
    }
    return sent;
  }
  std::uint64_t acknowledged(const std::string& id) override {
    const node::Peer* const peer = find(id);
    return peer != nullptr ? peer->session->acknowledged(link::Lane::small).end : 0;
  }
  bool was_transmitted(const std::string& id, const link::Place& place) override {
    const node::Peer* const peer = find(id);
    return peer != nullptr && peer->session->was_transmitted(place);
  }
  void withdraw(const std::string& id, const link::Place& place) override {
    if (const node::Peer* const peer = find(id)) {
      peer->session->withdraw(place);
    }
  }
  void on_frame(const CircuitLine& line, const CircuitStream::Frame* frame) override {
    if (!frames_) {
      frames_ = Ref::steal(PyList_New(0));
    }
    const py::object body = frame != nullptr ? py::object(to_bytes(frame->body)) : py::none();
    const std::uint64_t number = frame != nullptr ? frame->number : 0;
    const Ref item = Ref::steal(Py_BuildValue("(sKKO)", line.neighbour().c_str(), line.id(), number, body.ptr()));
    if (!frames_ || !item || PyList_Append(frames_.get(), item.get()) < 0) {
      PyErr_WriteUnraisable(nullptr);  // out of memory: the sender will retry
    }
  }

  Ref on_frames_;
  Ref frames_;
  CircuitCarrier carrier_;
};

py::object read_cell(CircuitStream& stream, std::string_view cell) {
  std::array<char, kCellBytes> copy;
  if (cell.size() != copy.size()) {
    throw py::value_error("a cell must have " + std::to_string(copy.size()) + " bytes, got " +
                          std::to_string(cell.size()));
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

[[gnu::cold]] void register_onion(py::module_& module) {
  module.attr("CELL_BYTES") = kCellBytes;
  module.attr("CELL_TYPE") = kCellType;
  const py::class_<CircuitKeys> circuit_keys(module, "CircuitKeys", "The keys of one node of a circuit.");
  py::class_<CircuitStream>(module, "CircuitStream", "The frames of a circuit at one of its ends.")
      .def(py::init([](const CircuitKeys& keys, std::size_t max_body) {
             return CircuitStream(value_or_raise(CircuitEnd::accept(keys)), max_body);
           }),
           py::arg("keys"), py::arg("max_body"))
      .def(
          "write",
          [](CircuitStream& self, std::uint64_t number, std::string_view body) {
            self.write({number, body});
            return self.waiting();
          },
          py::arg("number"), py::arg("body"), "Queue a frame. Return how many bytes wait to be cut.")
      .def("cut", &cut_cells, py::arg("id"), "Return the cells that carry what waits.")
      .def("read", &read_cell, py::arg("cell"),
           "Return (number, body) of the frames that a cell completes; None if the circuit has broken.");
  py::class_<CircuitLine, std::shared_ptr<CircuitLine>>(module, "CircuitLine", "A circuit that ends at this node.")
      .def_property_readonly("neighbour", &CircuitLine::neighbour, "Peer id.")
      .def_property_readonly("id", &CircuitLine::id, "Of the circuit, on the link to the neighbour.")
      .def_property_readonly(
          "heard", [](const CircuitLine& self) { return self.heard().count(); },
          "When the last cell arrived: seconds on the loop's clock, a few milliseconds behind.")
      .def(
          "write",
          [](CircuitLine& self, std::uint64_t number, std::string_view body) { check(self.write({number, body})); },
          py::arg("number"), py::arg("body"), "Send a frame. Raises SendQueueFull when 16 MB wait.")
      .def(
          "request",
          [](CircuitLine& self, std::uint64_t number, std::string_view body, const py::object& response) {
            check(self.request({number, body}, [response](std::string_view received) {
              set_future_result(response.ptr(), to_bytes(received).ptr());
            }));
          },
          py::arg("number"), py::arg("body"), py::arg("response"),
          "As `write`; the frame that comes back with this number completes the LoopFuture `response`.")
      .def("forget", &CircuitLine::forget, py::arg("number"),
           "Stop waiting for a response. False if the request has not left: `close` withdraws it.")
      .def("close", &CircuitLine::close, "Stop sending and receiving.");
  py::class_<CircuitHook, ReceiveHook, std::shared_ptr<CircuitHook>>(
      module, "CircuitCarrier",
      "Forwards and reads a node's cells. `on_frames` gets lists of (neighbour, id, number, body): the frames that "
      "are no responses, with None as the body when a circuit has broken.")
      .def(py::init<const py::object&>(), py::arg("on_frames"))
      .def_property_readonly(
          "circuits", [](CircuitHook& self) { return self.carrier().table().size(); }, "How many are relayed.")
      .def_property_readonly(
          "cells_forwarded", [](CircuitHook& self) { return self.carrier().cells_forwarded(); }, "Since it was made.")
      .def(
          "relay",
          [](CircuitHook& self, const std::string& from, CircuitId from_id, const std::string& to, CircuitId to_id,
             const CircuitKeys& keys) {
            return self.carrier().table().add({from, from_id}, {to, to_id}, keys, self.now());
          },
          py::arg("sender"), py::arg("id"), py::arg("next"), py::arg("next_id"), py::arg("keys"),
          "Forward a circuit's cells in both directions. False if an id is in use.")
      .def(
          "drop",
          [](CircuitHook& self, const std::string& from, CircuitId id) -> py::object {
            const auto other = self.carrier().table().remove(from, id);
            return other ? py::make_tuple(other->peer, other->id) : py::object(py::none());
          },
          py::arg("sender"), py::arg("id"), "Stop relaying a circuit. Return the peer and id of its other side.")
      .def(
          "drop_idle",
          [](CircuitHook& self, double idle) { self.carrier().table().remove_idle(self.now() - Seconds{idle}); },
          py::arg("idle"), "Stop relaying the circuits that were silent for so many seconds.")
      .def(
          "on_cell",
          [](CircuitHook& self, const std::string& from, std::string_view cell) {
            self.want_flush();
            return self.carrier().on_cell(from, cell);
          },
          py::arg("sender"), py::arg("cell"), "Handle a cell that arrived before its circuit. False if there is none.")
      .def(
          "add_line",
          [](CircuitHook& self, const std::string& neighbour, CircuitId id, CircuitStream& stream) {
            return self.carrier().add_line(neighbour, id, std::move(stream));
          },
          py::arg("neighbour"), py::arg("id"), py::arg("stream"),
          "Return this node's end of a circuit, which takes over the stream; None if the id is in use.");
  module.attr("ONION_ROOM") = content_room(kPacketSizes.back());
  module.attr("ONION_BLOCK_BYTES") = ReplyBlock::kBytes;
  const py::class_<ReplyKeys> reply_keys(module, "ReplyKeys", "The keys that decrypt the response to one reply block.");
  py::class_<OnionCodec>(module, "OnionCodec", "The onion packets of one node.")
      .def(py::init<>())
      .def_static("is_key", &OnionCodec::is_key, py::arg("key"), "Whether packets can be made for 32 bytes.")
      .def("add_key", &OnionCodec::add_key, "Draw a key for packets that are made from now on; the three newest stay.")
      .def_property_readonly("key", &OnionCodec::key, "Number and public half of the newest key.")
      .def_property_readonly("packets_seen", &OnionCodec::packets_seen, "Packets that came for it.")
      .def("write", &OnionCodec::write, py::arg("path"), py::arg("content"),
           "Return the packet for the first hop of a path of (peer id, number, key, milliseconds of delay).")
      .def_readwrite("alike", &OnionCodec::alike, "Whether all packets have the largest size, whatever is in them.")
      .def("make_reply_block", &OnionCodec::make_reply_block, py::arg("path"), py::arg("id"),
           "Return a reply block, whose response comes along the path, and its ReplyKeys.")
      .def("write_answer", &OnionCodec::write_answer, py::arg("block"), py::arg("content"),
           "Return the first hop of a response, and its packet.")
      .def("read_answer", &OnionCodec::read_answer, py::arg("keys"), py::arg("payload"),
           "Return the content of a response; None if it was tampered with.")
      .def("open_circuit", &OnionCodec::open_circuit, py::arg("path"), py::arg("content"), py::arg("max_body"),
           "Return the packet that begins a circuit along a path, and this node's end of it.")
      .def("open", &OnionCodec::open, py::arg("packet"),
           "Return what to do, milliseconds of delay, an id, the packet, content or payload, and a circuit's keys or "
           "None; only None if refused.")
      .def("refused", &OnionCodec::refused, "Return a new dict: reason -> packets refused for it.");
}

}  // namespace peercore::bindings
