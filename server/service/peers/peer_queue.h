// What waits to be sent on one link, and when it may leave.
#pragma once

#include <cstddef>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "server/replication/message.h"

namespace paramo {

// Groups the messages of all shards into batches, one for each wire message.
// It has no clock: only Add and OnAnswered can make a batch due.
//
//   Message                  Leaves
//   acknowledgement          at once
//   close of a round         at once, with the records before it
//   other records, small     when no records are in flight
//   other records, large     when fewer than four batches with records are
//   heartbeat                when nothing is in flight
//
// Every batch also takes what else is waiting, if the window has room for it.
// Threads: the caller's lock.
class PeerQueue {
 public:
  struct Batch {
    std::vector<PeerMessage> messages;
    size_t record_bytes = 0;
  };

  // Drops an append if kClientQueueBytesMax are waiting. Its replica sends it
  // again. A heartbeat that repeats a waiting one only updates it.
  void Add(PeerMessage message);

  // Returns the next batch, which is in flight until OnAnswered. It has no
  // messages if none is due.
  Batch TakeDue();
  // The batch with these `record_bytes` has been answered or has failed.
  void OnAnswered(size_t record_bytes);
  size_t record_bytes_in_flight() const { return record_bytes_in_flight_; }

  // Returns as many acknowledgements as fit a reply.
  std::vector<PeerMessage> TakeAcks();

  // Drops the waiting messages.
  void Clear();

 private:
  bool UpdateWaitingHeartbeat(const PeerMessage& heartbeat);
  bool HasWindow() const;
  bool IsDue() const;
  void Take(std::vector<PeerMessage>& from, std::vector<PeerMessage>& batch);

  // Acknowledgements go before appends: pushes wait for them, and a server that
  // gives none is taken for dead.
  std::vector<PeerMessage> acks_;
  std::vector<PeerMessage> appends_;
  size_t waiting_bytes_ = 0;
  // By shard, the number of appends that were queued before its last heartbeat.
  absl::flat_hash_map<ShardId, size_t> heartbeat_places_;
  size_t appends_gone_ = 0;  // taken or dropped, so far
  // What has been added since appends_ was last empty.
  bool has_records_ = false;
  bool has_close_ = false;

  int batches_in_flight_ = 0;
  int record_batches_in_flight_ = 0;
  size_t record_bytes_in_flight_ = 0;
};

}  // namespace paramo
