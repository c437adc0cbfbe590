// Averages a model among peers, without a server or a coordinator. See
// docs/strategies/gossip.md.
//
//   auto peer = Gossip::Listen({.name = "a", .size = 4, .seeds = {seed}}, n);
//   Status status = (*peer)->Join(model);
//   status = (*peer)->Mix(model);  // after each optimizer step
//   status = (*peer)->Finish(model);
//
// Link paramo::client_gossip.
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "paramo/status.h"

namespace paramo {
inline namespace sdk {

inline constexpr uint32_t kGossipPeersMax = 256;

enum class GossipTopology {
  kRing,         // the previous and the next peer
  kExponential,  // one peer per round, at distance 1, 2, 4, ...
};

struct GossipOptions {
  // Peers refuse each other unless they agree on these.
  std::string name = {};        // [a-z0-9][a-z0-9._-]{0,127}
  std::string definition = {};  // any text that identifies the model
  GossipTopology topology = GossipTopology::kExponential;
  bool asynchronous = false;  // push-sum instead of synchronous rounds
  bool same_start = false;    // the first peers all take one model; see `step`
  bool check_start = false;   // the first peers must bring equal models
  // A peer that is silent for this long is unreachable; 100 ms to 1 h.
  std::chrono::milliseconds failure_timeout{5000};

  // Join waits for this many peers, unless it finds a running group.
  uint32_t size = 1;
  std::vector<std::string> seeds = {};  // host:port; may include this peer
  // A received model counts as at most this far from the own one, in the
  // Euclidean norm. 0 disables clipping.
  double clip = 0;
  // How long to wait for the group to form, and for a reachable peer that makes
  // no progress. Such a peer is then left out until it continues.
  std::chrono::milliseconds timeout = std::chrono::minutes(5);

  // Any address but loopback requires tls_dir or insecure_listen. With one of
  // those, the default is this host's address on the route to the seeds.
  // Otherwise, and without seeds, it is loopback.
  std::string listen = {};
  std::string advertise = {};  // host:port; empty = derived from listen
  std::string tls_dir = {};  // see docs/operate/security.md; empty = plaintext
  bool insecure_listen = false;

  // A waiting call polls this every 20 ms, and fails with CANCELLED on true.
  std::function<bool()> interrupted = {};
  // Receives a line for each failure and recovery, on any thread.
  std::function<void(const std::string& line)> log = {};

  // The step of the model that this peer brings, as from a checkpoint. The
  // first peers take the model of the highest step. At equal steps, same_start
  // prefers a peer that has no seeds or is its own first seed.
  uint64_t step = 0;
  // The last so many values of the model are statistics, such as BatchNorm's.
  // They are averaged, but push-sum does not scale their changes.
  size_t statistics = 0;
  // State that is copied instead of averaged. Join and Finish overwrite it with
  // that of one peer, and each call reads it. Borrowed; all have the same size.
  std::span<std::byte> constants = {};
  // Lines of `name: description`. They explain to a refused peer how its
  // `definition` differs.
  std::string signature = {};
};

// One peer's view of the group. Peers are named by their addresses.
struct GossipState {
  std::vector<std::string> peers;        // sorted, including this one
  std::vector<std::string> unreachable;  // lost without having left
  uint32_t rank = 0;                     // this peer's index in `peers`
  uint64_t step = 0;      // calls of Mix; a joiner continues its source's count
  uint64_t clipped = 0;   // received models that were clipped
  uint64_t rejected = 0;  // received models that were not finite
  uint64_t bytes_sent = 0;
};

// One peer. A thread serves its links; the destructor leaves the group. The
// failure of another peer is never an error.
//
// Shapes:  model [elements], updated in place; unchanged after an error.
// Errors:  INVALID_ARGUMENT     `model` has another size or is not finite
//          FAILED_PRECONDITION  the order is not Join, any Mix calls, Finish
//          CANCELLED            see GossipOptions::interrupted
// Threads: one call at a time; address and state from any thread.
class Gossip {
 public:
  // Opens the port, but contacts nobody.
  // Errors: INVALID_ARGUMENT; those of the socket and the certificate files
  static Result<std::unique_ptr<Gossip>> Listen(GossipOptions options,
                                                size_t elements);
  virtual ~Gossip() = default;

  // Waits for the group to form, or fetches the model of a running peer.
  // Errors: DEADLINE_EXCEEDED    with the reason for each missing peer
  //         FAILED_PRECONDITION  a seed has other settings; see check_start
  virtual Status Join(std::span<float> model) = 0;

  // One round with this peer's neighbours. Blocks only if synchronous. Push-sum
  // divides the change since the last call by this peer's weight, which is at
  // least 1/3, so that each peer's training counts in full.
  virtual Status Mix(std::span<float> model) = 0;

  // Waits until all reachable peers call it, and gives each the mean model.
  // Cost: transfers the model once to every peer.
  virtual Status Finish(std::span<float> model) = 0;

  virtual const std::string& address() const = 0;
  virtual GossipState state() const = 0;
};

}  // namespace sdk
}  // namespace paramo
