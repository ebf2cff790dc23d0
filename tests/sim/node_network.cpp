#include "sim/node_network.hpp"

#include <algorithm>
#include <deque>

namespace peercore::node::testing {
namespace {

std::string host_of(std::uint8_t number, const std::string& given) {
  return given.empty() ? "10.0.0." + std::to_string(number) : given;
}

}  // namespace

/// One end of a stream. Outlives its Stream while segments are in flight.
struct Network::End {
  std::string host;
  std::weak_ptr<End> other;
  std::deque<std::string> in_flight;  ///< towards this end; an empty segment is the end of the stream
  std::string received;
  std::size_t unread_by_other = 0;
  net::ByteStream::Watcher* watcher = nullptr;
  bool reading = false;
  bool writing = false;
  bool notified = false;
  bool at_end = false;
  bool shut_down = false;
  bool closed = false;
  bool reset = false;
};

class Network::Stream final : public net::ByteStream {
 public:
  Stream(Network& network, std::shared_ptr<End> end, std::shared_ptr<End> other)
      : network_(network), end_(std::move(end)), other_(std::move(other)) {}
  Stream(const Stream&) = delete;
  Stream& operator=(const Stream&) = delete;
  ~Stream() override {
    EXPECT_EQ(end_->watcher, nullptr) << "destroyed while watched";
    shutdown();
    end_->closed = true;
  }

  Result<void> watch(Watcher& watcher, bool reading, bool writing) override {
    end_->watcher = &watcher;
    end_->reading = reading;
    end_->writing = writing;
    network_.notify(end_);
    return {};
  }
  void unwatch() noexcept override { end_->watcher = nullptr; }

  Io read(char* into, std::size_t size) override {
    if (end_->reset) {
      return {Io::Kind::failed};
    }
    const std::size_t bytes = end_->received.copy(into, size);
    if (bytes == 0) {
      return {end_->at_end ? Io::Kind::closed : Io::Kind::would_block};
    }
    end_->received.erase(0, bytes);
    other_->unread_by_other -= bytes;
    network_.notify(other_);
    return {Io::Kind::done, bytes};
  }

  Io write(std::string_view head, std::string_view body) override {
    if (end_->reset || end_->shut_down) {
      return {Io::Kind::failed};
    }
    const std::string all = std::string(head).append(body);
    const std::size_t bytes = std::min(all.size(), network_.buffer_bytes - end_->unread_by_other);
    end_->unread_by_other += bytes;
    // In two segments, so that records arrive in parts and a cut can fall inside one.
    const std::size_t first = bytes > 1 ? 1 + network_.random() % (bytes - 1) : bytes;
    for (const std::string& segment : {all.substr(0, first), all.substr(first, bytes - first)}) {
      if (!segment.empty()) {
        send(segment);
      }
    }
    return {bytes == 0 && !all.empty() ? Io::Kind::would_block : Io::Kind::done, bytes};
  }

  void shutdown() noexcept override {
    if (!std::exchange(end_->shut_down, true)) {
      send({});
    }
  }
  [[nodiscard]] const Error& error() const noexcept override { return error_; }

 private:
  // Delays differ, so each arrival takes the oldest segment.
  void send(const std::string& segment) {
    other_->in_flight.push_back(segment);
    network_.transmit(end_->host, other_->host, [&network = network_, from = end_, to = other_] {
      const std::string oldest = std::move(to->in_flight.front());
      to->in_flight.pop_front();
      to->received += oldest;
      to->at_end = oldest.empty();
      network.notify(to);
      if (to->closed && !oldest.empty()) {
        network.transmit(to->host, from->host, [&network, from] {
          from->reset = true;
          network.notify(from);
        });
      }
    });
  }

  Network& network_;
  std::shared_ptr<End> end_;
  std::shared_ptr<End> other_;
  Error error_{Errc::connection_lost, "connection reset"};
};

class Network::Host final : public Transport {
 public:
  Host(Network& network, std::string host) : network_(network), host_(std::move(host)) {}

  Result<Listening> listen(const Endpoint& at, Accepted accepted) override {
    std::weak_ptr<Accepted>& listener = network_.listeners_[at.text()];
    if (!listener.expired()) {
      return Error{Errc::connect_failed, at.text() + " is in use"};
    }
    const auto handle = std::make_shared<Accepted>(std::move(accepted));
    listener = handle;
    return Listening{at, handle};
  }

  Handle dial(const Endpoint& to, const std::string& /*peer_id*/, Seconds deadline, Connected connected) override {
    network_.dials.push_back(network_.now());
    const auto handle = std::make_shared<Connected>(std::move(connected));
    const std::weak_ptr<Connected> pending = handle;
    const auto is_pending = [pending] { return !pending.expired() && *pending.lock() != nullptr; };
    const auto finish = [pending, is_pending](Result<std::unique_ptr<net::ByteStream>> result) {
      if (is_pending()) {
        std::exchange(*pending.lock(), nullptr)(std::move(result));
      }
    };
    network_.at(deadline, [finish] { finish(Errc::connect_timeout); });
    network_.transmit(host_, to.host, [&network = network_, from = host_, to, is_pending, finish] {
      const std::shared_ptr<Accepted> accepted = network.listeners_[to.text()].lock();
      if (accepted == nullptr || !is_pending()) {
        network.transmit(to.host, from, [finish] { finish(Error{Errc::connect_failed, "connection refused"}); });
        return;
      }
      const auto client = network.open_end(from);
      const auto server = network.open_end(to.host);
      client->other = server;
      server->other = client;
      (*accepted)(std::make_unique<Stream>(network, server, client), from);
      network.transmit(to.host, from, [&network, client, server, finish] {
        finish(std::unique_ptr<net::ByteStream>(std::make_unique<Stream>(network, client, server)));
      });
    });
    return handle;
  }

 private:
  Network& network_;
  std::string host_;
};

std::unique_ptr<Transport> Network::transport(const std::string& host) { return std::make_unique<Host>(*this, host); }

bool Network::run_until(const std::function<bool()>& done, Seconds limit) {
  constexpr Seconds kTick{1e-6};  // every event takes some time, so a busy loop reaches the limit too
  for (const Seconds end = time + limit;; timers_.run_due(time, 1)) {
    for (TestNode* const each : nodes) {
      each->node->flush();
    }
    if (done()) {
      return true;
    }
    const Seconds next = std::max(timers_.next().value_or(Seconds::max()), time + kTick);
    time = std::min(next, end);
    if (next > end) {
      return false;
    }
  }
}

void Network::cut(const std::string& host) {
  for (const std::weak_ptr<End>& each : ends_) {
    const auto end = each.lock();
    if (const auto other = end != nullptr && end->host == host ? end->other.lock() : nullptr) {
      end->reset = other->reset = true;
      notify(end);
      notify(other);
    }
  }
}

void Network::heal() {
  isolated_.clear();
  for (std::function<void()>& arrive : std::exchange(held_, {})) {
    at(time + delay(), std::move(arrive));
  }
}

void Network::at(Seconds when, std::function<void()> event) {
  events_[++last_event_] = std::move(event);
  schedule(when, *this, last_event_);
}

void Network::on_timer(net::Timer /*timer*/, std::uint64_t tag) { events_.extract(tag).mapped()(); }

Seconds Network::delay() { return min_delay + (max_delay - min_delay) * std::uniform_real_distribution()(random); }

void Network::transmit(const std::string& from, const std::string& to, std::function<void()> arrive) {
  const Seconds detour = detours.contains(from) ? detours.at(from) : Seconds{0};
  at(time + delay() + detour, [this, from, to, arrive = std::move(arrive)] {
    if (isolated_.contains(from) == isolated_.contains(to)) {
      arrive();
    } else {
      held_.push_back(arrive);
    }
  });
}

// Level-triggered, like epoll.
void Network::notify(const std::shared_ptr<End>& end) {
  const auto is_ready = [this, end] {
    return end->watcher != nullptr && (end->reset || (end->reading && (!end->received.empty() || end->at_end)) ||
                                       (end->writing && end->unread_by_other < buffer_bytes));
  };
  if (is_ready() && !std::exchange(end->notified, true)) {
    at(time, [this, end, is_ready] {
      end->notified = false;
      if (is_ready()) {
        end->watcher->on_ready(end->reset);
        notify(end);
      }
    });
  }
}

std::shared_ptr<Network::End> Network::open_end(const std::string& host) {
  auto end = std::make_shared<End>();
  end->host = host;
  ends_.push_back(end);
  return end;
}

SimNode::SimNode(Network& network, std::uint8_t number, const Config& config, const std::string& host)
    : TestNode(
          network,
          [&network, name = host_of(number, host)](Config& its) {
            its.seed = network.random();
            return network.transport(name);
          },
          number, config),
      id(node->id()),
      address(listen({host_of(number, host), number, {}})),
      network_(network) {
  network.nodes.push_back(this);
}

}  // namespace peercore::node::testing
