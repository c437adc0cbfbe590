#include "server/table/index.h"

#include <algorithm>
#include <cstring>
#include <utility>

#include "common/base/check.h"
#include "server/table/row.h"

namespace paramo {

RowIndex::RowIndex() { parts_.push_back(MakePart({})); }

uint32_t RowIndex::Find(Key key, uint64_t hash, const RowArena& arena) const {
  ++probes_;
  const uint8_t tag = TagOf(hash);
  const Part& part = parts_[PartOf(hash)];
  for (size_t at = part.HomeOf(hash);; at = part.Next(at)) {
    const Group& group = part.groups()[at];
    for (uint32_t match = Match(group, tag); match != 0; match &= match - 1) {
      const uint32_t row = group.rows[__builtin_ctz(match)];
      if (HeaderOf(arena.Row(row)).key == key) return row;
    }
    if (Match(group, kEmpty) != 0) return kNoRow;
  }
}

void RowIndex::Insert(uint64_t hash, uint32_t row, const RowArena& arena) {
  if (rows_ >= parts_.size() * kPartRows) AddPart(arena);
  Part& part = parts_[PartOf(hash)];
  if (part.full()) part = MakePart(Entries(part, arena));
  part.Place(hash, row);
  ++rows_;
}

void RowIndex::Erase(uint64_t hash, uint32_t row) {
  const uint8_t tag = TagOf(hash);
  Part& part = parts_[PartOf(hash)];
  for (size_t at = part.HomeOf(hash);; at = part.Next(at)) {
    Group& group = part.groups()[at];
    const bool full = Match(group, kEmpty) == 0;
    for (uint32_t match = Match(group, tag); match != 0; match &= match - 1) {
      const int slot = __builtin_ctz(match);
      if (group.rows[slot] != row) continue;
      group.tags[slot] = full ? kGone : kEmpty;
      part.used -= full ? 0 : 1;
      --rows_;
      return;
    }
    PARAMO_CHECK(full);  // or the row was not there
  }
}

// Parts of up to 64 groups are half empty after they have grown.
void RowIndex::ShrinkNextPart(const RowArena& arena) {
  Part& part = parts_[next_to_shrink_++ % parts_.size()];
  if (part.group_count > 65 && part.used < part.group_count * kSlots / 2) {
    part = MakePart(Entries(part, arena));
  }
}

size_t RowIndex::bytes() const {
  size_t groups = 0;
  for (const Part& part : parts_) groups += part.group_count;
  return groups * sizeof(Group);
}

void RowIndex::Part::Place(uint64_t hash, uint32_t row) {
  for (size_t at = HomeOf(hash);; at = Next(at)) {
    Group& group = groups()[at];
    const uint32_t gone = Match(group, kGone);
    const uint32_t open = gone != 0 ? gone : Match(group, kEmpty);
    if (open == 0) continue;
    const int slot = __builtin_ctz(open);
    group.tags[slot] = TagOf(hash);
    group.rows[slot] = row;
    used += gone != 0 ? 0 : 1;
    return;
  }
}

// The new part's number is an older one's with a bit more, and so are those of
// the hashes that it takes from there.
void RowIndex::AddPart(const RowArena& arena) {
  const size_t added = parts_.size();
  if (added > part_mask_) part_mask_ = part_mask_ * 2 + 1;
  const size_t from = added & (part_mask_ >> 1);
  std::vector<Entry> entries = Entries(parts_[from], arena);
  const auto moved =
      std::partition(entries.begin(), entries.end(), [&](const Entry& entry) {
        return ((entry.hash >> 8) & part_mask_) == from;
      });
  const auto staying = static_cast<size_t>(moved - entries.begin());
  parts_[from] = MakePart(absl::MakeSpan(entries).first(staying));
  parts_.push_back(MakePart(absl::MakeSpan(entries).subspan(staying)));
}

// Hashes are made from the rows' keys, whose cache misses overlap.
std::vector<RowIndex::Entry> RowIndex::Entries(const Part& part,
                                               const RowArena& arena) {
  constexpr size_t kRowsAhead = 32;
  std::vector<Entry> entries;
  entries.reserve(part.used);
  for (size_t at = 0; at < part.group_count; ++at) {
    const Group& group = part.groups()[at];
    for (uint32_t slot = 0; slot < kSlots; ++slot) {
      if (group.tags[slot] > kGone) entries.push_back({0, group.rows[slot]});
    }
  }
  for (size_t i = 0; i < entries.size(); ++i) {
    if (i + kRowsAhead < entries.size()) {
      __builtin_prefetch(arena.Row(entries[i + kRowsAhead].row));
    }
    entries[i].hash = HashOf(HeaderOf(arena.Row(entries[i].row)).key);
  }
  return entries;
}

// With room for 30 % more, which keeps the memory below 8 bytes per row: a
// group has 10.5 rows when its part is full, 105 / 13 in a new one.
//
// A small part doubles instead, which takes at most 1.4 KiB more. Growth reads
// every row's key, and with many tables most parts are small for a long time.
RowIndex::Part RowIndex::MakePart(absl::Span<const Entry> entries) {
  constexpr size_t kDoubledRowsMax = 336;  // for 64 groups, or 4 KiB
  const size_t tenths = entries.size() <= kDoubledRowsMax ? 20 : 13;
  Part part;
  part.group_count = static_cast<uint32_t>(entries.size() * tenths / 105 + 1);
  const size_t bytes = part.group_count * sizeof(Group);
  part.block = AllocateBlock(bytes);
  std::memset(static_cast<void*>(part.block.get()), 0, bytes);
  // This places the rows as Place does. Consecutive entries mostly share their
  // group, so Place's load of the tags would stall on the previous store.
  absl::InlinedVector<uint8_t, 128> filled(part.group_count, 0);
  for (const Entry& entry : entries) {
    size_t at = part.HomeOf(entry.hash);
    while (filled[at] == kSlots) at = part.Next(at);
    const uint8_t slot = filled[at]++;
    part.groups()[at].tags[slot] = TagOf(entry.hash);
    part.groups()[at].rows[slot] = entry.row;
  }
  part.used = static_cast<uint32_t>(entries.size());
  return part;
}

}  // namespace paramo
