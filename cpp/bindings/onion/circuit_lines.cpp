#include "onion/circuit_lines.hpp"

#include <algorithm>
#include <utility>

#include "base/loop_future.hpp"
#include "peercore/base/big_endian.hpp"
#include "peercore/base/clock.hpp"

namespace peercore::bindings {

using onion::CircuitStream;
using onion::kCellBytes;

Result<link::Place> send_cell(node::Node& node, const std::string& to, std::string_view payload) {
  node::Peer* const peer = node.find(to);
  if (peer == nullptr) {
    return Error{Errc::invalid_argument, "the peer " + to + " is not known any more"};
  }
  link::Message message{link::MessageKind::one_way, 0, kCellType, payload};
  message.encrypted = true;
  auto sent = node.send(*peer, message);
  if (sent) {
    node.hurry(*peer);
  }
  return sent;
}

// ---- one circuit

CircuitLine::CircuitLine(CircuitLines& home, std::string neighbour, onion::CircuitId id, CircuitStream stream)
    : home_(&home),
      neighbour_(std::move(neighbour)),
      id_(id),
      stream_(std::move(stream)),
      heard_(SystemClock::coarse_monotonic()) {}

bool CircuitLine::write(const CircuitStream::Frame& frame) {
  if (home_ == nullptr) {
    return true;
  }
  if (stream_.waiting() > kMostWaiting) {
    return false;
  }
  stream_.write(frame);
  home_->want_flush(*this);
  home_->weigh(*this);
  return true;
}

bool CircuitLine::ask(const CircuitStream::Frame& frame, PyObject* answer) {
  if (home_ == nullptr) {
    return true;
  }
  questions_[frame.number] = Ref::share(answer);
  asks_ = true;
  last_asked_ = frame.number;
  return write(frame);
}

link::Session* CircuitLine::session() const noexcept {
  const node::Peer* const peer = node_ != nullptr ? node_->find(neighbour_) : nullptr;
  return peer != nullptr ? peer->session.get() : nullptr;
}

bool CircuitLine::forget(std::uint64_t number) {
  if (questions_.erase(number) == 0 || number <= last_acknowledged_) {
    return true;
  }
  const auto last = std::find_if(unacknowledged_.begin(), unacknowledged_.end(),
                                 [&](const SentCell& cell) { return cell.completes >= number; });
  const link::Session* const over = session();
  return last != unacknowledged_.end() && over != nullptr && over->has_left(last->place);
}

void CircuitLine::close() {
  if (CircuitLines* const home = std::exchange(home_, nullptr)) {
    questions_.clear();
    if (link::Session* const over = session()) {
      for (const SentCell& cell : unacknowledged_) {
        over->withdraw(cell.place);
      }
    }
    home->held_ -= held_;
    const onion::CircuitId id = id_;
    home->lines_.erase(id);  // which may have been the last to hold this
  }
}

Result<bool> CircuitLine::flush(node::Node& node) {
  node_ = &node;
  if (const link::Session* const over = asks_ ? session() : nullptr) {
    const std::uint64_t taken = over->acknowledged(link::Lane::small).end;
    auto cell = unacknowledged_.begin();
    for (; cell != unacknowledged_.end() && cell->place.end <= taken; ++cell) {
      last_acknowledged_ = std::max(last_acknowledged_, cell->completes);
    }
    unacknowledged_.erase(unacknowledged_.begin(), cell);
  }
  while (!cell_.empty() || stream_.waiting() > 0) {
    if (cell_.empty()) {
      cell_.assign(kCellHead).resize(kCellHead.size() + kCellBytes);
      if (const Result<void> cut = stream_.cut(id_, cell_.data() + kCellHead.size()); !cut) {
        return cut.error();
      }
    }
    const Result<link::Place> sent = send_cell(node, neighbour_, cell_);
    if (!sent) {
      return sent.error().code == Errc::link_queue_full ? Result<bool>(false) : sent.error();
    }
    if (asks_) {
      unacknowledged_.push_back({sent.value(), stream_.waiting() == 0 ? last_asked_ : 0});
    }
    cell_.clear();
  }
  return true;
}

// ---- all of a node

std::shared_ptr<CircuitLine> CircuitLines::add(std::string neighbour, onion::CircuitId id, CircuitStream stream) {
  std::shared_ptr<CircuitLine>& place = lines_[id];
  if (place != nullptr) {
    return nullptr;
  }
  place = std::make_shared<CircuitLine>(*this, std::move(neighbour), id, std::move(stream));
  return place;
}

bool CircuitLines::take(std::string_view from, char* cell) {
  const auto found = lines_.find(get_number<onion::kCellIdBytes>(cell));
  if (found == lines_.end() || found->second->neighbour_ != from) {
    return false;
  }
  const std::shared_ptr<CircuitLine> held = found->second;  // it may be given up below
  CircuitLine& line = *held;
  line.heard_ = SystemClock::coarse_monotonic();
  const auto frames = line.stream_.read(cell);
  if (!frames) {
    give_up(line);
    return true;
  }
  for (const auto& [number, body] : frames.value()) {
    const Ref bytes = Ref::steal(PyBytes_FromStringAndSize(body.data(), static_cast<Py_ssize_t>(body.size())));
    if (const auto question = line.questions_.extract(number)) {
      set_future_result(question.mapped().get(), bytes.get());
    } else {
      tell(line, number, bytes.get());
    }
  }
  weigh(line);
  return true;
}

void CircuitLines::tell(const CircuitLine& line, std::uint64_t number, PyObject* body) {
  if (!news_) {
    news_ = Ref::steal(PyList_New(0));
  }
  const Ref item = Ref::steal(Py_BuildValue("(s#KKO)", line.neighbour_.data(),
                                            static_cast<Py_ssize_t>(line.neighbour_.size()), line.id_, number, body));
  if (!news_ || !item || PyList_Append(news_.get(), item.get()) < 0) {
    PyErr_WriteUnraisable(nullptr);  // no memory: whoever asked will ask again
  }
}

void CircuitLines::give_up(CircuitLine& line) {
  tell(line, 0, Py_None);
  line.close();
}

void CircuitLines::weigh(CircuitLine& line) {
  if (line.home_ == nullptr) {
    return;  // closed, and counted no more
  }
  const std::size_t holds = line.stream_.unfinished() + (line.asks_ ? 0 : line.stream_.waiting());
  held_ += holds - line.held_;
  line.held_ = holds;
  if (held_ > kMostHeld) {
    make_room();
  }
}

void CircuitLines::make_room() {
  std::vector<std::shared_ptr<CircuitLine>> holding;
  for (const auto& [id, line] : lines_) {
    if (line->held_ > 0) {
      holding.push_back(line);
    }
  }
  std::sort(holding.begin(), holding.end(), [](const auto& a, const auto& b) { return a->heard_ < b->heard_; });
  // More than is needed, or the next cell would have all of them looked at again.
  for (auto line = holding.begin(); line != holding.end() && held_ > kMostHeld / 4 * 3; ++line) {
    give_up(**line);
  }
}

void CircuitLines::want_flush(CircuitLine& line) {
  if (!std::exchange(line.unsent_, true)) {
    unsent_.push_back(lines_.at(line.id_));
    driver_.want_batch();
  }
}

void CircuitLines::flush(node::Node& node) {
  for (const std::shared_ptr<CircuitLine>& line : std::exchange(unsent_, {})) {
    const Result<bool> sent = line->home_ != nullptr ? line->flush(node) : Result<bool>(true);
    weigh(*line);
    line->unsent_ = sent && !sent.value();
    if (line->unsent_) {
      unsent_.push_back(line);
    } else if (!sent && line->home_ != nullptr) {
      give_up(*line);
    }
  }
}

void CircuitLines::close() {
  for (const auto& [id, line] : std::exchange(lines_, decltype(lines_)(16, lines_.hash_function()))) {
    line->close();
  }
  unsent_.clear();
  news_ = {};
}

}  // namespace peercore::bindings
