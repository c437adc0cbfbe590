#include "worker/data/uses/key_counter.h"

#include <algorithm>

#include "common/base/status.h"
#include "worker/data/uses/key_parts.h"

namespace paramo {
namespace {

constexpr size_t kRunBytesInMemory = size_t{4} << 20;
constexpr size_t kCountsPerWrite = 8192;  // SpillBuffer copies each write
constexpr size_t kCountedKeysAhead = 16;
// Room for the last searches to pass the last home without a reallocation.
constexpr size_t kOverflowSlots = 1024;

}  // namespace

void CountTable::Reset(size_t keys, uint64_t parts) {
  homes_ = 2 * keys + 1;
  parts_ = parts;
  size_ = 0;
  slots_.clear();
  slots_.reserve(homes_ + kOverflowSlots);
  slots_.resize(homes_);
}

void CountTable::Prefetch(uint64_t key) const {
  __builtin_prefetch(&slots_[SlotInPart(key, parts_, homes_)]);
}

void CountTable::Add(KeyCount count) {
  size_t slot = SlotInPart(count.key, parts_, homes_);
  while (slots_[slot].uses != 0 && slots_[slot].key != count.key) {
    if (++slot == slots_.size()) slots_.emplace_back();
  }
  size_ += slots_[slot].uses == 0;
  slots_[slot] = {count.key, slots_[slot].uses + count.uses};
}

uint64_t CountTable::Find(uint64_t key) const {
  size_t slot = SlotInPart(key, parts_, homes_);
  while (slots_[slot].key != key) ++slot;
  return slots_[slot].uses;
}

// An insertion sort, because a key is only out of order within its cluster.
std::span<const KeyCount> CountTable::Sort() {
  size_t sorted = 0;
  for (const KeyCount count : slots_) {
    if (count.uses == 0) continue;
    const uint64_t hash = Mix64(count.key);
    size_t at = sorted++;
    for (; at > 0 && Mix64(slots_[at - 1].key) > hash; --at) {
      slots_[at] = slots_[at - 1];
    }
    slots_[at] = count;
  }
  return {slots_.data(), sorted};
}

KeyCounter::KeyCounter(const std::string& cache_dir, size_t keys_in_memory)
    : keys_in_memory_(keys_in_memory), spilled_(cache_dir, kRunBytesInMemory) {
  table_.Reset(keys_in_memory_, /*parts=*/1);
}

absl::Status KeyCounter::Add(std::span<const uint64_t> keys) {
  for (size_t i = 0; i < keys.size(); ++i) {
    if (table_.size() == keys_in_memory_) {
      PARAMO_RETURN_IF_ERROR(Spill());
      table_.Reset(keys_in_memory_, /*parts=*/1);
    }
    table_.Prefetch(keys[std::min(i + kCountedKeysAhead, keys.size() - 1)]);
    table_.Add({keys[i], 1});
  }
  return absl::OkStatus();
}

absl::Status KeyCounter::Spill() {
  const uint64_t first = spilled_.size() / sizeof(KeyCount);
  runs_.push_back({first, first + table_.size()});
  for (std::span<const KeyCount> rest = table_.Sort(); !rest.empty();) {
    const auto some = rest.first(std::min(rest.size(), kCountsPerWrite));
    PARAMO_RETURN_IF_ERROR(spilled_.Append(some.data(), some.size_bytes()));
    rest = rest.subspan(some.size());
  }
  return absl::OkStatus();
}

absl::StatusOr<uint64_t> KeyCounter::Seal() {
  PARAMO_RETURN_IF_ERROR(Spill());
  return runs_.back().end;
}

absl::StatusOr<std::span<const KeyCount>> KeyCounter::TakePart(uint64_t part,
                                                               uint64_t parts) {
  taken_.clear();
  for (Run& run : runs_) PARAMO_RETURN_IF_ERROR(TakeFromRun(run, part, parts));
  if (runs_.size() == 1) return std::span<const KeyCount>(taken_);
  table_.Reset(taken_.size(), parts);
  for (const KeyCount count : taken_) table_.Add(count);
  return table_.Sort();
}

absl::Status KeyCounter::TakeFromRun(Run& run, uint64_t part, uint64_t parts) {
  const auto is_in_part = [&](const KeyCount& count) {
    return PartOfKey(count.key, parts) <= part;
  };
  // A little more than the expected number, so that one read usually suffices.
  const uint64_t expected = (run.end - run.next) / (parts - part);
  const uint64_t step = expected + expected / 16 + 16;
  for (bool has_more = true; has_more && run.next < run.end;) {
    const size_t before = taken_.size();
    taken_.resize(before + std::min(step, run.end - run.next));
    const std::span<KeyCount> read = std::span(taken_).subspan(before);
    PARAMO_RETURN_IF_ERROR(spilled_.Read(run.next * sizeof(KeyCount),
                                         read.size_bytes(), read.data()));
    const size_t count =
        std::ranges::partition_point(read, is_in_part) - read.begin();
    has_more = count == read.size();
    taken_.resize(before + count);
    run.next += count;
  }
  return absl::OkStatus();
}

}  // namespace paramo
