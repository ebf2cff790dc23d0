#pragma once

#include <array>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/loop_io.hpp"
#include "base/python_api.hpp"
#include "onion/circuit_carrier.hpp"
#include "peercore/node/node.hpp"

namespace peercore::bindings {

/// A class of peercore.node.errors (borrowed); null with a Python error set.
[[nodiscard]] PyObject* errors_class(const char* name);

/// A node on one asyncio or uvloop loop, and what Python waits for of it. peercore.node.node.Node is what users see.
///
/// What comes in one turn of the loop is given to `deliver` as one list of Message, with their type if they all have
/// the same and none asks for an answer, else None. What is sent in one turn goes out at its end. Thread safety: the
/// GIL, on the loop's thread. Ownership: holds its driver; the futures that it made until they are done.
class NodeHost final : private node::Node::Observer, private LoopResident {
 public:
  /// With a Python error set when it is null. `linger` as in `LoopResident`.
  [[nodiscard]] static std::unique_ptr<NodeHost> create(std::shared_ptr<LoopIo> driver, const crypto::KeyPair& identity,
                                                        const node::Config& config, PyObject* deliver, Seconds linger);
  NodeHost(const NodeHost&) = delete;
  NodeHost& operator=(const NodeHost&) = delete;
  ~NodeHost();

  [[nodiscard]] node::Node& node() noexcept { return *node_; }
  /// False after `close`, and when its loop was closed or the process forked.
  [[nodiscard]] bool running() const noexcept { return node_ != nullptr; }
  /// Whether it is running, and its loop is the one that runs on this thread.
  [[nodiscard]] bool runs_here() const noexcept { return running() && driver_->is_running(); }
  [[nodiscard]] Seconds linger() const noexcept override { return linger_; }

  /// Null for a peer that is not known. Only while it is running.
  [[nodiscard]] node::Peer* find(std::string_view peer_id) { return node_->find(sought_.assign(peer_id)); }
  /// The same at any time; null with NodeClosed or UnknownPeer set.
  [[nodiscard]] node::Peer* known(std::string_view peer_id);
  /// False with NodeClosed set.
  [[nodiscard]] bool require_running() const;

  /// All of these give a LoopFuture, or null with a Python error set; the first three null without one when as much as
  /// may wait for the peer is waiting.
  [[nodiscard]] PyObject* send(node::Peer& peer, std::string_view type, PyObject* payload, bool urgent);
  /// The same for a caller who may send many in a row, and need not look at the future.
  [[nodiscard]] PyObject* post(node::Peer& peer, std::string_view type, PyObject* payload);
  /// Sends a list's payloads from `next` on as far as there is room, and moves `next` behind them. Gives a list of
  /// futures that are all done when the peer's node has them. An error leaves out what is at `next` and all after it.
  [[nodiscard]] PyObject* send_many(node::Peer& peer, std::string_view type, PyObject* payloads, Py_ssize_t& next);
  /// The same without futures: nobody is told whether they arrived. False with a Python error set. `places`: null, or
  /// where to note each message.
  [[nodiscard]] bool tell(node::Peer& peer, std::string_view type, PyObject* payloads, Py_ssize_t& next,
                          std::vector<link::Place>* places);
  /// `spin`: how long to keep looking for the answer here and now, when no other one is awaited.
  [[nodiscard]] PyObject* request(node::Peer& peer, std::string_view type, PyObject* payload, Seconds within,
                                  Seconds spin, bool urgent, std::uint64_t& number);
  [[nodiscard]] PyObject* dial(const node::Endpoint& to, const std::string& peer_id);
  [[nodiscard]] PyObject* await_link(node::Peer& peer);
  /// Done when less waits for the peer than now.
  [[nodiscard]] PyObject* room(node::Peer& peer);
  /// Done when every link has ended in good order, or has had the time for it.
  [[nodiscard]] PyObject* leave();

  /// Sends the answer of a request, `urgent` if that was. False with a Python error set: it cannot be encoded.
  [[nodiscard]] bool answer(node::Peer& peer, std::uint64_t request, PyObject* payload, bool failed, bool urgent);
  void forget(std::uint64_t request);
  /// Gives a list's messages to `deliver` once more, in the loop's next turn and before all that have come since. False
  /// with a Python error set.
  [[nodiscard]] bool deliver_again(PyObject* messages);
  void want_batch() noexcept { driver_->want_batch(); }
  /// The circuits over this node and to it. Made when it is first asked for; null with a Python error set.
  [[nodiscard]] CircuitCarrier* circuits();
  /// Who is called with `CircuitLines::take_news`.
  void set_circuit_taker(PyObject* taker) noexcept { circuit_taker_ = Ref::share(taker); }
  /// Cuts what is left. Everything that waits fails with `LinkLost`.
  void close(const char* reason);

  [[nodiscard]] std::uint64_t unreadable() const noexcept { return unreadable_; }

 private:
  /// What is kept with a peer.
  struct Notes {
    Ref id;
    Ref type;  ///< of the last message, and its text: the next one mostly has the same
    std::string type_text;
    std::vector<Ref> room;  ///< futures of `room`
  };

  /// A ticket is a reference to the future that waits, plus `kPosted` if its failure may go unnoticed.
  static constexpr node::Ticket kPosted = 1;
  [[nodiscard]] static node::Ticket ticket_of(PyObject* future) noexcept {
    return reinterpret_cast<node::Ticket>(Py_NewRef(future));
  }
  [[nodiscard]] static Ref future_of(node::Ticket ticket) noexcept {
    return Ref::steal(reinterpret_cast<PyObject*>(ticket & ~kPosted));  // NOLINT(performance-no-int-to-ptr): it was one
  }

  NodeHost(std::shared_ptr<LoopIo> driver, PyObject* deliver, Seconds linger)
      : driver_(std::move(driver)), deliver_(Ref::share(deliver)), linger_(linger) {}

  void on_message(node::Peer& peer, const link::Message& message) override;
  void on_delivered(node::Ticket ticket) override;
  void on_answer(node::Peer& peer, node::Ticket ticket, const link::Message& answer) override;
  void on_failed(node::Ticket ticket, const Error& error) override;
  void on_room(node::Peer& peer) override;

  link::Landing::Site site_for(std::string_view beginning, std::size_t size) override;

  [[nodiscard]] bool has_news() const noexcept override { return arrived_ || quiet_; }
  [[nodiscard]] bool after_turn() override;
  void after_batch() noexcept override;
  void on_close() noexcept override { close("the event loop was closed"); }

  /// Where the messages end that were sent together.
  using Ends = std::array<std::optional<link::Place>, link::kLanes>;

  [[nodiscard]] node::Linked outcome_for(const Ref& future);
  [[nodiscard]] bool send_some(node::Peer& peer, std::string_view type, PyObject* payloads, Py_ssize_t& next,
                               Ends& ends, std::vector<link::Place>* places = nullptr);
  [[nodiscard]] PyObject* send_one(node::Peer& peer, const link::Message& message, node::Ticket flags);
  void write_ahead(node::Peer& peer, std::size_t bytes);
  [[nodiscard]] Notes& notes_of(node::Peer& peer);
  [[nodiscard]] static Ref type_of(Notes& notes, std::string_view type);
  [[nodiscard]] Ref reject(node::Peer& peer);
  void keep(Ref message, PyObject* type);
  void tell_quiet();
  [[nodiscard]] bool tell_circuit_news();
  /// Calls Python code after a turn. False with a Python error set, one that is to end the loop's run.
  [[nodiscard]] static bool call(const Ref& callee, const Ref& first, const Ref& second = {});

  std::shared_ptr<LoopIo> driver_;
  Ref deliver_;
  const Seconds linger_;
  std::unique_ptr<node::Node> node_;
  Ref arrived_;       ///< list of Message that are to be delivered
  Ref arrived_type_;  ///< of all of them; None when they differ, or one is a request
  Ref quiet_;         ///< future of `leave`
  std::unique_ptr<CircuitCarrier> circuits_;
  Ref circuit_taker_;
  std::string sought_;                                                   ///< so that `find` need not allocate
  std::string room_;                                                     ///< for `EncodedPayload`
  std::shared_ptr<NodeHost*> self_ = std::make_shared<NodeHost*>(this);  ///< for `PendingRequest`
  std::size_t unwritten_ = 0;     ///< bytes that `write_ahead` has counted since the last write
  std::uint64_t unreadable_ = 0;  ///< messages whose payload or type does not decode
};

/// What the future of a request cancels along with itself. Its Task learns of that later, maybe after the next write.
struct PendingRequest {
  std::weak_ptr<NodeHost*> host;
  std::uint64_t number = 0;

  void cancel() const {
    if (const auto alive = host.lock()) {
      (*alive)->forget(number);
    }
  }
};

/// The host in a peercore._core.Node; null for any other object.
[[nodiscard]] NodeHost* host_of(PyObject* object) noexcept;

}  // namespace peercore::bindings
