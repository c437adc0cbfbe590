// Chooses the link or the reply that takes each message to one other server.
#pragma once

#include <cstddef>
#include <optional>
#include <thread>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "server/replication/message.h"
#include "server/service/peers/peer_queue.h"

namespace paramo {

// Has a queue for each link. Invariants:
//  1. All appends of a shard use one link, so they arrive in order.
//  2. Nothing depends on how many links the other server uses.
// Threads: the caller's lock.
class PeerOutbox {
 public:
  explicit PeerOutbox(size_t links) : queues_(links) {}

  // Returns the link whose queue has the message, or nothing for an
  // acknowledgement that an open reply will take.
  std::optional<size_t> Add(PeerMessage message);
  // The link for a shard's appends.
  size_t LinkOf(ShardId shard) { return Assign(append_links_, shard); }

  // Between these calls, the calling thread's reply collects acknowledgements.
  // There may be more than fit one wire message.
  void OpenReply();
  std::vector<PeerMessage> CloseReply();

  PeerQueue& queue(size_t link) { return queues_[link]; }
  // Of all links, which share the network.
  size_t CountRecordBytesInFlight() const;

 private:
  using Assignment = absl::flat_hash_map<ShardId, size_t>;
  struct Reply {
    std::thread::id thread;
    std::vector<PeerMessage> acks;
  };

  size_t Assign(Assignment& links, ShardId shard) const;
  std::vector<Reply>::iterator FindOwnReply();

  std::vector<PeerQueue> queues_;
  // Separate, so that the shards of each direction are spread evenly.
  Assignment append_links_;
  Assignment ack_links_;
  std::vector<Reply> replies_;  // oldest first
};

}  // namespace paramo
