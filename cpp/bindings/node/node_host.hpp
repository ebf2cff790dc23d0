#pragma once

#include <array>
#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <unordered_set>
#include <vector>

#include "base/loop_io.hpp"
#include "base/python_api.hpp"
#include "node/python_transport.hpp"
#include "peercore/node/node.hpp"

namespace peercore::bindings {

class NodeHost;

/// As in `link::Message`.
struct MessageOptions {
  link::Priority priority = link::Priority::normal;
  bool compress = true;
  bool sender_waits = true;
};

/// The native part of a protocol: sees each message before it is decoded, and may handle it without Python.
///
/// Thread safety: the GIL, on the loop's thread. Ownership: shared by Python and the one host that it is added to.
class ReceiveHook {
 public:
  ReceiveHook() = default;
  ReceiveHook(const ReceiveHook&) = delete;
  ReceiveHook& operator=(const ReceiveHook&) = delete;
  virtual ~ReceiveHook() = default;

  /// True if the message was consumed. May send, but must not run Python code: a link is in the middle of a read.
  [[nodiscard]] virtual bool on_message(node::Peer& from, const link::Message& message) = 0;
  /// May run Python code; called before and after the handlers of a loop iteration. Returns as `NodeHost::call`.
  [[nodiscard]] virtual bool run_callbacks() = 0;
  /// The node is about to write to its links. `NodeHost::want_batch` asks for that.
  virtual void flush() = 0;
  /// A send queue has shrunk.
  virtual void on_room() = 0;
  /// The hook was removed or the node has closed. `host` is null afterwards.
  virtual void on_removed() = 0;

  NodeHost* host = nullptr;
};

/// A node on one asyncio or uvloop loop, and the futures that wait for it: the native part of peercore.Node.
///
/// The messages of one loop iteration go to `deliver` as a list of Message, with their type if all have the same and
/// none is a request, else None. `on_link(peer id, bool)` is called in order with them. What is sent in one iteration
/// is written at its end. Thread safety: the GIL, on the loop's thread. Ownership: its driver, and pending futures.
class NodeHost final : private node::Node::Observer, private LoopClient {
 public:
  /// Null with a Python error set. `connector`: a `peercore.node.connector.Connector`. `linger` as in `LoopClient`.
  [[nodiscard]] static std::unique_ptr<NodeHost> create(std::shared_ptr<LoopIo> driver, const crypto::KeyPair& identity,
                                                        const node::Config& config, PyObject* deliver,
                                                        PyObject* on_link, PyObject* connector, Seconds linger);
  NodeHost(const NodeHost&) = delete;
  NodeHost& operator=(const NodeHost&) = delete;
  ~NodeHost();

  [[nodiscard]] node::Node& node() noexcept { return *node_; }
  [[nodiscard]] PythonTransport& transport() noexcept { return *transport_; }
  [[nodiscard]] LoopIo& driver() noexcept { return *driver_; }
  /// False after `close`, and when its loop was closed or the process forked.
  [[nodiscard]] bool running() const noexcept { return node_ != nullptr; }
  /// Whether it is running, and its loop is the one that runs on this thread.
  [[nodiscard]] bool runs_here() const noexcept { return running() && driver_->is_running(); }
  [[nodiscard]] Seconds linger() const noexcept override { return linger_; }

  /// Null for an unknown or removed peer. Only while it is running.
  [[nodiscard]] node::Peer* find(std::string_view peer_id);
  /// The same at any time, and also a peer whose address may be found; null with NodeClosed or UnknownPeer set.
  [[nodiscard]] node::Peer* require_peer(std::string_view peer_id);
  /// False with NodeClosed set.
  [[nodiscard]] bool require_running() const;

  /// These return a LoopFuture, or null with a Python error set. `send`, `post` and `request` return null without an
  /// error when the peer's send queue is full.
  [[nodiscard]] PyObject* send(node::Peer& peer, std::string_view type, PyObject* payload, MessageOptions options,
                               Seconds deadline);
  /// For a caller that may send many in a row and ignore the futures.
  [[nodiscard]] PyObject* post(node::Peer& peer, std::string_view type, PyObject* payload);
  /// `spin`: how long to poll for the response right here, if no other one is pending.
  [[nodiscard]] PyObject* request(node::Peer& peer, std::string_view type, PyObject* payload, Seconds timeout,
                                  Seconds spin, MessageOptions options, std::uint64_t& number);
  [[nodiscard]] PyObject* dial(const node::Endpoint& to, const std::string& peer_id);
  [[nodiscard]] PyObject* dial_over(std::unique_ptr<net::ByteStream> stream, const std::string& scheme,
                                    const std::string& peer_id);
  [[nodiscard]] PyObject* await_link(node::Peer& peer);
  [[nodiscard]] PyObject* knock(const node::Endpoint& to, const std::string& peer_id, std::string_view request,
                                std::uint64_t& number);
  /// Done when the peer's send queue has shrunk.
  [[nodiscard]] PyObject* room(node::Peer& peer);
  /// Done when every link has closed gracefully or timed out.
  [[nodiscard]] PyObject* leave();

  /// Sends a list's payloads from `next` on while there is room, and advances `next`. Returns a list of futures that
  /// are all done when the peer has them. Null with a Python error set: the payload at `next` and the rest are unsent.
  [[nodiscard]] PyObject* send_many(node::Peer& peer, std::string_view type, PyObject* payloads, Py_ssize_t& next,
                                    MessageOptions options);
  /// The same without futures. `places`, unless null, gets the place of each. False with a Python error set.
  [[nodiscard]] bool send_nowait(node::Peer& peer, std::string_view type, PyObject* payloads, Py_ssize_t& next,
                                 std::vector<link::Place>* places);
  /// False with a Python error set.
  [[nodiscard]] bool respond(node::Peer& peer, std::uint64_t request, PyObject* payload, bool failed,
                             link::Priority priority);
  void forget(std::uint64_t request);
  /// Passes a list of messages to `deliver` again in the next loop iteration, ahead of newer ones.
  void deliver_again(PyObject* messages);
  /// `callback(peer id, level)` is called after the loop iteration.
  void set_congestion_callback(PyObject* callback) { on_congestion_ = Ref::share(callback); }
  void want_batch() noexcept { driver_->want_batch(); }
  /// True if `allow` now refuses the peer: it is then revoked (`Node::revoke`), and its undelivered messages dropped.
  bool remove_peer(const std::string& peer_id);
  /// As `Node::learn`. If a search has found nothing of an unknown peer, what waits for it fails with UnknownPeer.
  void learn(node::Peer& peer, node::AddressBook::Origin origin, const std::vector<node::Endpoint>& endpoints);
  /// Whether knocks go to `connector.knocked`.
  void answer_knocks(bool on);
  void add_hook(std::shared_ptr<ReceiveHook> hook);
  void remove_hook(const std::shared_ptr<ReceiveHook>& hook);
  /// Cuts every connection. Pending futures fail with LinkLost.
  void close(const char* reason);

  /// Messages whose payload or type did not decode.
  [[nodiscard]] std::uint64_t unreadable() const noexcept { return unreadable_; }

  /// Calls Python and reports an Exception as unraisable. False with another error set, which ends the loop's run.
  [[nodiscard]] static bool call(const Ref& callee, const Ref& first, const Ref& second = {});

 private:
  struct PeerState {
    Ref id;
    Ref type;  ///< of the last message, cached because the next one usually has the same
    std::string type_text;
    std::vector<Ref> room_waiters;
    bool removed = false;  ///< since its last link opened
  };
  struct Call {
    Ref callee;
    Ref first;
    Ref second;
  };
  /// For each lane, where the last message of a batch ends.
  using Ends = std::array<std::optional<link::Place>, link::kLanes>;

  /// A ticket is a reference to the waiting future, plus `kPosted` if its failure may go unnoticed, and `kSingle`
  /// if it stands for one message and not for a batch.
  static constexpr node::Ticket kPosted = 1;
  static constexpr node::Ticket kSingle = 2;
  [[nodiscard]] static node::Ticket ticket_of(PyObject* future) noexcept {
    return reinterpret_cast<node::Ticket>(Py_NewRef(future));
  }
  [[nodiscard]] static Ref future_of(node::Ticket ticket) noexcept {
    // NOLINTNEXTLINE(performance-no-int-to-ptr): it was one
    return Ref::steal(reinterpret_cast<PyObject*>(ticket & ~(kPosted | kSingle)));
  }

  NodeHost(std::shared_ptr<LoopIo> driver, PyObject* deliver, PyObject* on_link, PyObject* connector, Seconds linger)
      : driver_(std::move(driver)),
        deliver_(Ref::share(deliver)),
        on_link_(Ref::share(on_link)),
        connector_(Ref::share(connector)),
        linger_(linger) {}

  void on_message(node::Peer& peer, const link::Message& message) override;
  void on_delivered(node::Ticket ticket) override;
  void on_answer(node::Peer& peer, node::Ticket ticket, const link::Message& response) override;
  void on_failed(node::Ticket ticket, const Error& error) override;
  void on_unsent(node::Ticket ticket, const Error& error) override;
  /// Fails the ticket's future. With `is_unsent`, the exception gets the mark of peercore.base.failures.unsent.
  void fail_ticket(node::Ticket ticket, const Error& error, bool is_unsent);
  void on_room(node::Peer& peer) override;
  void on_link(node::Peer& peer, bool up) override;
  void on_congestion(node::Peer& peer) override;
  [[nodiscard]] bool allows(const std::string& peer_id) override;
  void on_unreachable(node::Peer& peer) override;
  void on_dial_failed(const std::string& peer_id, const node::Endpoint& at, node::DialFailure cause) override;
  link::TailAllocator::TailBuffer allocate_tail(std::string_view beginning, std::size_t size) override;

  [[nodiscard]] bool has_pending_events() const noexcept override { return has_undelivered() || left_; }
  [[nodiscard]] bool after_turn() override;
  void after_batch() noexcept override;
  void on_close() noexcept override { close("the event loop was closed"); }

  [[nodiscard]] bool has_undelivered() const noexcept { return arrived_ || !calls_.empty(); }
  [[nodiscard]] node::Linked outcome_for(const Ref& future);
  [[nodiscard]] bool send_some(node::Peer& peer, std::string_view type, PyObject* payloads, Py_ssize_t& next,
                               MessageOptions options, Ends& ends, std::vector<link::Place>* places = nullptr);
  [[nodiscard]] PyObject* send_one(node::Peer& peer, const link::Message& message, node::Ticket flags,
                                   Seconds deadline = Seconds::max());
  void write_ahead(node::Peer& peer, std::size_t bytes);
  [[nodiscard]] static PeerState& state_of(node::Peer& peer);
  [[nodiscard]] static Ref type_of(PeerState& state, std::string_view type);
  [[nodiscard]] Ref reject(node::Peer& peer);
  void enqueue(Ref message, PyObject* type);
  void drop_undelivered(PyObject* sender);
  /// Calls a method of `connector_` after this turn.
  void call_connector(const char* method, Ref argument);
  void finish_leaving();
  [[nodiscard]] bool run_hook_callbacks();

  std::shared_ptr<LoopIo> driver_;
  Ref deliver_;
  Ref on_link_;
  Ref on_congestion_;
  Ref connector_;
  bool allows_all_ = false;  ///< so that no Python runs inside a link unless the application has asked for it
  const Seconds linger_;
  std::unique_ptr<node::Node> node_;
  PythonTransport* transport_ = nullptr;  ///< owned by `node_`
  const node::Peer* unknown_ = nullptr;   ///< while `learn` fails what waits for it
  std::deque<Call> calls_;                ///< due before `arrived_` is delivered
  Ref arrived_;                           ///< list of undelivered Message
  Ref arrived_type_;                      ///< the second argument of `deliver` for them
  Ref left_;                              ///< future of `leave`
  std::vector<std::shared_ptr<ReceiveHook>> hooks_;
  std::unordered_set<std::string> removing_;                             ///< while `remove_peer` asks `allow`
  std::string lookup_key_;                                               ///< so that `find` need not allocate
  std::string encode_buffer_;                                            ///< for `EncodedPayload`
  std::shared_ptr<NodeHost*> self_ = std::make_shared<NodeHost*>(this);  ///< for `PendingRequest`
  Ref pending_;  ///< the latest `PendingRequest`, which the next request reuses if its future is done
  std::uint64_t* pending_number_ = nullptr;  ///< inside it
  std::size_t unwritten_ = 0;                ///< bytes that `write_ahead` has counted since the last write
  std::uint64_t unreadable_ = 0;
};

/// Withdraws a request when its future is cancelled. The Task learns of that later, possibly after the next write.
struct PendingRequest {
  std::weak_ptr<NodeHost*> host;
  std::uint64_t number = 0;

  void cancel() const {
    if (const auto alive = host.lock()) {
      (*alive)->forget(number);
    }
  }
};

/// Returns the host, which will write to its links after this loop iteration. Throws NodeClosed.
NodeHost& running(NodeHost& host);

/// The host in a peercore._core.Node; null for any other object.
[[nodiscard]] NodeHost* host_of(PyObject* object) noexcept;

}  // namespace peercore::bindings
