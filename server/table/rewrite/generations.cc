#include "server/table/rewrite/generations.h"

#include <algorithm>
#include <cstring>
#include <utility>

#include "common/store/runs/run.h"

namespace paramo {
namespace {

constexpr size_t kTagCount = 255;
// A table shard that grows to a terabyte gets about 220 generations.
constexpr size_t kUsualGenerationsMax = 240;

size_t IndexOfPart(RecordPart part) { return static_cast<size_t>(part); }

// A small table has few generations, because a server may have many tables.
uint64_t GenerationBytes(uint64_t table_bytes) {
  return std::max(table_bytes / 16,
                  std::min(table_bytes / 4, uint64_t{1} << 20));
}

}  // namespace

void Generations::Load(const RunSet& runs) {
  const uint64_t wanted = GenerationBytes(runs.bytes());
  uint64_t bytes = 0;
  for (const Run& run : runs.runs) {
    bytes += run.extent.bytes;
    if (bytes < wanted) continue;
    closed_.push_back({run.sequence, {}});
    bytes = 0;
  }
}

void Generations::NoteRead(RecordSlot slot, uint64_t sequence) {
  const auto generation = std::partition_point(
      closed_.begin(), closed_.end(),
      [&](const Closed& closed) { return closed.last_sequence < sequence; });
  Add(slot, generation - closed_.begin());
}

void Generations::NoteWritten(RecordSlot slot) {
  NoteRemoved(slot);
  Add(slot, closed_.size());
}

void Generations::NoteRemoved(RecordSlot slot) {
  const std::optional<size_t> age = AgeOf(slot);
  if (!age) return;
  --CountsOf(*age)[IndexOfPart(slot.part)];
  tags_[IndexOfPart(slot.part)][slot.number] = 0;
}

void Generations::NoteMoved(RecordSlot from, uint32_t to) {
  const std::optional<size_t> age = AgeOf(from);
  if (!age) return;
  NoteRemoved(from);
  Add({from.part, to}, *age);
}

void Generations::Close(const RunSet& runs) {
  if (closed_.size() + 1 < kTagCount &&
      runs.newest_sequence() > SequenceBefore(closed_.size())) {
    closed_.push_back({runs.newest_sequence(), std::exchange(open_, {})});
  }
}

void Generations::CloseIfLarge(const RunSet& runs, uint64_t table_bytes) {
  if (closed_.size() >= kUsualGenerationsMax) return;
  const uint64_t before = SequenceBefore(closed_.size());
  uint64_t bytes = 0;
  for (const Run& run : runs.runs) {
    if (run.sequence > before) bytes += run.extent.bytes;
  }
  if (bytes >= GenerationBytes(table_bytes)) Close(runs);
}

std::vector<GenerationSize> Generations::ListSizes(const RunSet& runs) const {
  std::vector<GenerationSize> sizes;
  GenerationSize size;
  auto run = runs.runs.begin();
  for (const auto& [last_sequence, records] : closed_) {
    size.live_bytes +=
        records[0] * record_bytes_[0] + records[1] * record_bytes_[1];
    for (; run != runs.runs.end() && run->sequence <= last_sequence; ++run) {
      size.run_bytes += run->extent.bytes;
    }
    if (size.run_bytes > 0) sizes.push_back(std::exchange(size, {}));
  }
  return sizes;
}

bool Generations::TryRetire() {
  if (closed_.empty() || closed_.front().records != Counts{}) return false;
  retired_up_to_ = closed_.front().last_sequence;
  closed_.erase(closed_.begin());
  ++retired_;
  return true;
}

uint64_t Generations::SequenceBefore(RecordSlot slot) const {
  return SequenceBefore(AgeOf(slot).value_or(closed_.size()));
}

std::optional<RecordSlot> Generations::FindOldest(size_t& looks) {
  const RecordPart part =
      closed_.front().records[0] > 0 ? RecordPart::kRows : RecordPart::kStubs;
  const ZeroedArray<uint8_t>& tags = tags_[IndexOfPart(part)];
  while (looks > 0) {
    if (hand_ >= tags.size()) hand_ = 0;
    const size_t count = std::min(looks, tags.size() - hand_);
    const auto* found =
        static_cast<const uint8_t*>(std::memchr(&tags[hand_], TagOf(0), count));
    const size_t passed = found == nullptr ? count : found - &tags[hand_] + 1;
    looks -= passed;
    hand_ += passed;
    if (found != nullptr) return {{part, static_cast<uint32_t>(hand_ - 1)}};
  }
  return std::nullopt;
}

std::optional<size_t> Generations::AgeOf(RecordSlot slot) const {
  const ZeroedArray<uint8_t>& tags = tags_[IndexOfPart(slot.part)];
  if (slot.number >= tags.size() || tags[slot.number] == 0) return std::nullopt;
  return (tags[slot.number] + kTagCount - TagOf(0)) % kTagCount;
}

uint8_t Generations::TagOf(size_t age) const {
  return static_cast<uint8_t>((retired_ + age) % kTagCount + 1);
}

Generations::Counts& Generations::CountsOf(size_t age) {
  return age == closed_.size() ? open_ : closed_[age].records;
}

uint64_t Generations::SequenceBefore(size_t age) const {
  return age == 0 ? retired_up_to_ : closed_[age - 1].last_sequence;
}

void Generations::Add(RecordSlot slot, size_t age) {
  ZeroedArray<uint8_t>& tags = tags_[IndexOfPart(slot.part)];
  tags.Cover(size_t{slot.number} + 1);
  tags[slot.number] = TagOf(age);
  ++CountsOf(age)[IndexOfPart(slot.part)];
}

}  // namespace paramo
