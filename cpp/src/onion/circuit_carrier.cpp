#include "peercore/onion/circuit_carrier.hpp"

#include <algorithm>
#include <utility>

#include "peercore/base/big_endian.hpp"

namespace peercore::onion {
namespace {

// The CBOR heads of a byte string with the size of a cell, and of an id.
constexpr std::string_view kCellHead("\x59\x04\x00", 3);
constexpr char kIdHead = 0x48;
static_assert(kCellBytes == 0x400 && kCellIdBytes == 8);

}  // namespace

CircuitLine::CircuitLine(CircuitCarrier& carrier, std::string neighbour, CircuitId id, CircuitStream stream)
    : carrier_(&carrier),
      neighbour_(std::move(neighbour)),
      id_(id),
      stream_(std::move(stream)),
      heard_(carrier.host_.now()) {}

Result<void> CircuitLine::write(const CircuitStream::Frame& frame) {
  if (carrier_ == nullptr) {
    return {};
  }
  if (stream_.waiting() > kMaxUnsentBytes) {
    return Error{Errc::link_queue_full, "the circuit's send queue for the peer " + neighbour_ + " exceeds " +
                                            std::to_string(kMaxUnsentBytes >> 20U) + " MB"};
  }
  stream_.write(frame);
  if (!std::exchange(flush_due_, true)) {
    carrier_->unsent_.push_back(carrier_->lines_.at(id_));
    carrier_->host_.want_flush();
  }
  carrier_->recount(*this);
  return {};
}

Result<void> CircuitLine::request(const CircuitStream::Frame& frame, OnResponse on_response) {
  if (carrier_ != nullptr) {
    requests_[frame.number] = std::move(on_response);
    is_client_ = true;
    last_requested_ = frame.number;
  }
  return write(frame);
}

bool CircuitLine::forget(std::uint64_t number) {
  if (requests_.erase(number) == 0 || number <= last_acknowledged_) {
    return true;
  }
  const auto last = std::find_if(unacknowledged_.begin(), unacknowledged_.end(),
                                 [&](const SentCell& cell) { return cell.completes >= number; });
  return last != unacknowledged_.end() && carrier_->host_.was_transmitted(neighbour_, last->place);
}

void CircuitLine::close() {
  if (CircuitCarrier* const carrier = std::exchange(carrier_, nullptr)) {
    requests_.clear();
    for (const SentCell& cell : unacknowledged_) {
      carrier->host_.withdraw(neighbour_, cell.place);
    }
    carrier->buffered_ -= buffered_;
    const CircuitId id = id_;
    carrier->lines_.erase(id);  // may destroy this
  }
}

Result<bool> CircuitLine::flush() {
  CircuitCarrier::Host& host = carrier_->host_;
  if (is_client_) {
    const std::uint64_t received = host.acknowledged(neighbour_);
    auto cell = unacknowledged_.begin();
    for (; cell != unacknowledged_.end() && cell->place.end <= received; ++cell) {
      last_acknowledged_ = std::max(last_acknowledged_, cell->completes);
    }
    unacknowledged_.erase(unacknowledged_.begin(), cell);
  }
  while (!cell_.empty() || stream_.waiting() > 0) {
    if (cell_.empty()) {
      cell_.assign(kCellHead).resize(kCellHead.size() + kCellBytes);
      PEERCORE_RETURN_IF_ERROR(stream_.cut(id_, cell_.data() + kCellHead.size()));
    }
    const Result<link::Place> sent = host.send(neighbour_, cell_);
    if (!sent) {
      return sent.error().code == Errc::link_queue_full ? Result<bool>(false) : sent.error();
    }
    if (is_client_) {
      unacknowledged_.push_back({sent.value(), stream_.waiting() == 0 ? last_requested_ : 0});
    }
    cell_.clear();
  }
  return true;
}

std::shared_ptr<CircuitLine> CircuitCarrier::add_line(std::string neighbour, CircuitId id, CircuitStream stream) {
  std::shared_ptr<CircuitLine>& line = lines_[id];
  if (line != nullptr) {
    return nullptr;
  }
  line = std::make_shared<CircuitLine>(*this, std::move(neighbour), id, std::move(stream));
  return line;
}

bool CircuitCarrier::on_message(std::string_view from, const link::Message& message) {
  return message.type == kCellType && message.kind == link::MessageKind::one_way &&
         message.payload.starts_with(kCellHead) && on_cell(from, message.payload.substr(kCellHead.size()));
}

bool CircuitCarrier::on_cell(std::string_view from, std::string_view cell) {
  if (cell.size() != kCellBytes) {
    return false;
  }
  payload_.assign(kCellHead).append(cell);
  const std::string* const to = table_.pass(from, payload_.data() + kCellHead.size(), host_.now());
  if (to == nullptr) {
    return receive(from, payload_.data() + kCellHead.size());
  }
  if (host_.send(*to, payload_)) {
    ++cells_forwarded_;
  } else {
    end_relayed(from, get_number<kCellIdBytes>(cell.data()));
  }
  return true;
}

// A side that does not get the notice finds out by its timeout.
void CircuitCarrier::end_relayed(std::string_view from, CircuitId id) {
  const auto notify = [this](const CircuitTable::Leg& leg) {
    std::string notice(1 + kCellIdBytes, kIdHead);
    put_number<kCellIdBytes>(notice.data() + 1, leg.id);
    static_cast<void>(host_.send(leg.peer, notice));
  };
  const auto other = table_.remove(from, id);
  notify({std::string(from), id});
  if (other) {
    notify(*other);
  }
}

bool CircuitCarrier::receive(std::string_view from, char* cell) {
  const auto found = lines_.find(get_number<kCellIdBytes>(cell));
  if (found == lines_.end() || found->second->neighbour_ != from) {
    return false;
  }
  const std::shared_ptr<CircuitLine> line = found->second;  // it may be dropped below
  line->heard_ = host_.now();
  const auto frames = line->stream_.read(cell);
  if (!frames) {
    drop(*line);
    return true;
  }
  for (const CircuitStream::Frame& frame : frames.value()) {
    if (const auto request = line->requests_.extract(frame.number)) {
      request.mapped()(frame.body);
    } else {
      host_.on_frame(*line, &frame);
    }
  }
  recount(*line);
  return true;
}

void CircuitCarrier::drop(CircuitLine& line) {
  host_.on_frame(line, nullptr);
  line.close();
}

void CircuitCarrier::recount(CircuitLine& line) {
  if (line.carrier_ == nullptr) {
    return;
  }
  const std::size_t bytes = line.stream_.unfinished() + (line.is_client_ ? 0 : line.stream_.waiting());
  buffered_ += bytes - std::exchange(line.buffered_, bytes);
  if (buffered_ <= kMaxBufferedBytes) {
    return;
  }
  std::vector<std::shared_ptr<CircuitLine>> candidates;
  for (const auto& [id, each] : lines_) {
    if (each->buffered_ > 0) {
      candidates.push_back(each);
    }
  }
  std::sort(candidates.begin(), candidates.end(), [](const auto& a, const auto& b) { return a->heard_ < b->heard_; });
  // Well below the limit, or the next cell would sort all of them again.
  for (auto each = candidates.begin(); each != candidates.end() && buffered_ > kMaxBufferedBytes / 4 * 3; ++each) {
    drop(**each);
  }
}

void CircuitCarrier::flush() {
  for (const std::shared_ptr<CircuitLine>& line : std::exchange(unsent_, {})) {
    const Result<bool> sent = line->carrier_ != nullptr ? line->flush() : Result<bool>(true);
    recount(*line);
    line->flush_due_ = sent && !sent.value();
    if (line->flush_due_) {
      unsent_.push_back(line);
    } else if (!sent && line->carrier_ != nullptr) {
      drop(*line);
    }
  }
}

void CircuitCarrier::close() {
  for (const auto& [id, line] : std::exchange(lines_, decltype(lines_)(16, lines_.hash_function()))) {
    line->close();
  }
  unsent_.clear();
  table_.remove_idle(Seconds::max());
}

}  // namespace peercore::onion
