#include "server/service/peers/peer_queue.h"

#include <algorithm>
#include <iterator>
#include <tuple>
#include <utility>

#include "common/base/limits.h"

namespace paramo {
namespace {

// Records of less than this wait for the response to earlier records, as in
// Nagle's algorithm: a wire message costs both ends some 50 us whatever is in
// it. 64 KiB take 15 us to copy.
constexpr size_t kSmallBytes = 64 << 10;
// Larger ones are pipelined, so that one is written while another is read.
constexpr int kRecordBatchesMax = 4;

// The size of a batch, unless it is a single message.
constexpr size_t kBatchBytesMax = size_t{2} << 20;
// An acknowledgement travels behind this much: 8 MiB, some 10 ms.
constexpr size_t kWindowBytes = kRecordBatchesMax * kBatchBytesMax;

// A peer that does not respond must not fill its stream.
constexpr int kBatchesMax = kStreamInFlightMax / 2;

size_t RecordBytesOf(const PeerMessage& message) {
  size_t bytes = 0;
  for (const SentRecord& sent : message.records) bytes += sent.record.bytes();
  return bytes;
}

size_t BytesOf(const PeerMessage& message) {
  return 128 + RecordBytesOf(message);
}

bool IsClose(const SentRecord& sent) {
  return sent.record.kind() == RecordKind::kRoundClose;
}

// Merges `message` into its shard's last one, so that the peer acknowledges
// once. A few messages of other threads' shards may lie between the two.
bool MergeIntoQueue(std::vector<PeerMessage>& queue, PeerMessage& message) {
  for (size_t back = 1; back <= std::min<size_t>(queue.size(), 4); ++back) {
    PeerMessage& queued = queue[queue.size() - back];
    if (queued.shard == message.shard) return MergeAppends(queued, message);
  }
  return false;
}

}  // namespace

void PeerQueue::Add(PeerMessage message) {
  const size_t bytes = BytesOf(message);
  if (message.kind == PeerMessage::Kind::kAck) {
    waiting_bytes_ += bytes;
    acks_.push_back(std::move(message));
    return;
  }
  const bool is_heartbeat = message.records.empty() && message.flags == 0;
  if (is_heartbeat && UpdateWaitingHeartbeat(message)) return;
  // Every shard has a window of its own; all of them together have this one.
  if (waiting_bytes_ + bytes > kClientQueueBytesMax) return;
  has_records_ = has_records_ || !message.records.empty();
  has_close_ = has_close_ || std::ranges::any_of(message.records, IsClose);
  if (MergeIntoQueue(appends_, message)) {
    waiting_bytes_ += bytes - BytesOf(PeerMessage());
  } else {
    waiting_bytes_ += bytes;
    if (is_heartbeat) {
      heartbeat_places_[message.shard] = appends_gone_ + appends_.size();
    }
    appends_.push_back(std::move(message));
  }
}

// A shard that awaits a response sends 20 heartbeats a second. Without this,
// a slow peer would get more work the longer it takes.
bool PeerQueue::UpdateWaitingHeartbeat(const PeerMessage& heartbeat) {
  const auto place = heartbeat_places_.find(heartbeat.shard);
  if (place == heartbeat_places_.end() || place->second < appends_gone_) {
    return false;
  }
  PeerMessage& waiting = appends_[place->second - appends_gone_];
  const auto key = [](const PeerMessage& message) {
    return std::tuple(message.history, message.epoch, message.position,
                      message.attempt());
  };
  if (key(waiting) != key(heartbeat)) return false;
  waiting.committed = heartbeat.committed;
  return true;
}

PeerQueue::Batch PeerQueue::TakeDue() {
  Batch batch;
  if (!IsDue()) return batch;
  Take(acks_, batch.messages);
  const size_t acks = batch.messages.size();
  if (HasWindow()) Take(appends_, batch.messages);
  appends_gone_ += batch.messages.size() - acks;
  if (appends_.empty()) has_records_ = has_close_ = false;
  for (const PeerMessage& message : batch.messages) {
    batch.record_bytes += RecordBytesOf(message);
  }
  ++batches_in_flight_;
  if (batch.record_bytes > 0) ++record_batches_in_flight_;
  record_bytes_in_flight_ += batch.record_bytes;
  return batch;
}

void PeerQueue::OnAnswered(size_t record_bytes) {
  --batches_in_flight_;
  if (record_bytes > 0) --record_batches_in_flight_;
  record_bytes_in_flight_ -= record_bytes;
}

std::vector<PeerMessage> PeerQueue::TakeAcks() {
  std::vector<PeerMessage> acks;
  Take(acks_, acks);
  return acks;
}

void PeerQueue::Clear() {
  acks_.clear();
  appends_gone_ += appends_.size();
  appends_.clear();
  waiting_bytes_ = 0;
  has_records_ = has_close_ = false;
}

bool PeerQueue::HasWindow() const {
  return record_batches_in_flight_ < kRecordBatchesMax ||
         record_bytes_in_flight_ < kWindowBytes;
}

bool PeerQueue::IsDue() const {
  if (batches_in_flight_ >= kBatchesMax) return false;
  if (!acks_.empty()) return true;
  if (has_close_) return HasWindow();
  if (!has_records_) return !appends_.empty() && batches_in_flight_ == 0;
  return record_batches_in_flight_ <
         (waiting_bytes_ < kSmallBytes ? 1 : kRecordBatchesMax);
}

// Moves as many messages as fit.
void PeerQueue::Take(std::vector<PeerMessage>& from,
                     std::vector<PeerMessage>& batch) {
  size_t bytes = 0;
  for (const PeerMessage& message : batch) bytes += BytesOf(message);
  const size_t bytes_before = bytes;
  size_t count = 0;
  while (count < from.size() && batch.size() + count < kPeerMessagesMax) {
    const size_t more = BytesOf(from[count]);
    if (batch.size() + count > 0 && bytes + more > kBatchBytesMax) break;
    bytes += more;
    ++count;
  }
  const auto end = from.begin() + static_cast<ptrdiff_t>(count);
  batch.insert(batch.end(), std::make_move_iterator(from.begin()),
               std::make_move_iterator(end));
  from.erase(from.begin(), end);
  waiting_bytes_ -= bytes - bytes_before;
}

}  // namespace paramo
