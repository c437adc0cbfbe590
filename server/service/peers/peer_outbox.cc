#include "server/service/peers/peer_outbox.h"

#include <algorithm>
#include <utility>

#include "common/base/check.h"

namespace paramo {

std::optional<size_t> PeerOutbox::Add(PeerMessage message) {
  const bool is_ack = message.kind == PeerMessage::Kind::kAck;
  if (is_ack && !replies_.empty()) {
    // The thread's own reply returns on the link that brought the records.
    const auto own = FindOwnReply();
    Reply& reply = own != replies_.end() ? *own : replies_.front();
    reply.acks.push_back(std::move(message));
    return std::nullopt;
  }
  const size_t link =
      Assign(is_ack ? ack_links_ : append_links_, message.shard);
  queues_[link].Add(std::move(message));
  return link;
}

void PeerOutbox::OpenReply() {
  replies_.push_back({std::this_thread::get_id(), {}});
}

std::vector<PeerMessage> PeerOutbox::CloseReply() {
  const auto own = FindOwnReply();
  PARAMO_CHECK(own != replies_.end());
  std::vector<PeerMessage> acks = std::move(own->acks);
  replies_.erase(own);
  for (PeerQueue& queue : queues_) {
    const std::vector<PeerMessage> earlier = queue.TakeAcks();
    acks.insert(acks.begin(), earlier.begin(), earlier.end());
  }
  return acks;
}

size_t PeerOutbox::CountRecordBytesInFlight() const {
  size_t bytes = 0;
  for (const PeerQueue& queue : queues_) {
    bytes += queue.record_bytes_in_flight();
  }
  return bytes;
}

// Shards get the links in turn. The ids of the few shards that two servers
// share are often evenly spaced, so a modulus could put them all on one link.
size_t PeerOutbox::Assign(Assignment& links, ShardId shard) const {
  if (queues_.size() == 1) return 0;
  return links.try_emplace(shard, links.size() % queues_.size()).first->second;
}

std::vector<PeerOutbox::Reply>::iterator PeerOutbox::FindOwnReply() {
  return std::ranges::find(replies_, std::this_thread::get_id(),
                           &Reply::thread);
}

}  // namespace paramo
