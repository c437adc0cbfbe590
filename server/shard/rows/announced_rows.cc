#include "server/shard/rows/announced_rows.h"

#include <algorithm>
#include <span>
#include <utility>

#include "absl/container/inlined_vector.h"
#include "common/wire/hint_limits.h"
#include "server/table/memory/memory_policy.h"

namespace paramo {
namespace {

// The memory that a protection takes, with its entries in ProtectedKeys.
constexpr size_t kProtectedKeyBytes = 40;
constexpr size_t kProtectionBytes = 256;
constexpr size_t kProtectionsMax = 4096;  // of a shard
constexpr absl::Duration kGatherTime = absl::Milliseconds(100);

}  // namespace

// The announced keys that need protection.
class AnnouncedRows::Endangered {
 public:
  struct Part {
    TableShard* table;
    std::span<const Key> keys;
    size_t resident;  // the first keys; the others are cold
  };

  Endangered(std::span<const TableKeys> announced, size_t key_count) {
    keys_.reserve(key_count);  // the parts point into it
    absl::InlinedVector<RowLookup, 64> lookups;
    for (const auto& [table, keys] : announced) {
      lookups.push_back({&table->pool(RecordPart::kRows), keys, sizeof(Key)});
    }
    RowFinder finder(lookups);
    for (const auto& [table, keys] : announced) Add(*table, keys, finder);
  }

  std::span<const Part> parts() const { return parts_; }
  size_t key_count() const { return keys_.size(); }

 private:
  void Add(TableShard& table, std::span<const Key> keys, RowFinder& finder) {
    const RowPool& rows = table.pool(RecordPart::kRows);
    const size_t first = keys_.size();
    absent_.clear();
    for (const Key key : keys) {
      const uint32_t row = finder.Next();
      if (row != kNoRow && rows.IsDirty(row)) {
        rows.CountUse(row, RowUse::kAnnounce);
      } else if (row != kNoRow ||
                 table.pool(RecordPart::kStubs).Find(key) != kNoRow) {
        keys_.push_back(key);
      } else {
        absent_.push_back(key);
      }
    }
    const size_t resident = keys_.size() - first;
    table.KeepCold(absent_, 0);
    keys_.insert(keys_.end(), absent_.begin(), absent_.end());
    if (keys_.size() == first) return;
    parts_.push_back({&table, std::span(keys_).subspan(first), resident});
  }

  std::vector<Key> keys_;
  std::vector<Key> absent_;  // scratch of Add
  absl::InlinedVector<Part, 64> parts_;
};

AnnouncedRows::Protection::~Protection() {
  for (const Part& part : parts) __builtin_prefetch(part.table.get());
  std::span<const Key> rest = keys;
  for (const Part& part : parts) {
    part.table->Prefetch(rest.first(part.count));
    for (const Key key : rest.first(part.count)) part.table->Remove(key);
    rest = rest.subspan(part.count);
  }
}

void AnnouncedRows::Add(const Announcement& announcement, absl::Duration now,
                        uint64_t bytes_max) {
  std::list<Protection>& own = protections_[announcement.sender];
  protection_count_ -= own.remove_if([&](const Protection& old) {
    return old.until_sequence <= announcement.sequence;
  });
  const bool has_enough = ProtectAndGather(announcement, now, bytes_max);
  if (own.empty()) protections_.erase(announcement.sender);
  if (gathered_++ == 0) gathered_at_ = now;
  if (has_enough || gathered_ >= protections_.size()) FetchGathered();
}

bool AnnouncedRows::ProtectAndGather(const Announcement& announcement,
                                     absl::Duration now, uint64_t bytes_max) {
  for (const auto& part : announcement.parts) tables_.PrefetchTable(part.table);
  TableKeysList parts;
  size_t key_count = 0;
  for (const Announcement::Part& part : announcement.parts) {
    TableShard* table = tables_.Find(part.table);
    if (table == nullptr || !table->has_cold()) continue;
    parts.push_back({table, part.keys});
    key_count += part.keys.size();
  }
  if (key_count == 0) return false;
  const Endangered endangered(parts, key_count);
  size_t ignored = endangered.key_count();
  BudgetCharge charge;
  bool has_enough = false;
  if (ignored > 0 && protection_count_ < kProtectionsMax &&
      announcement.memory->TryCharge(
          kProtectionBytes + (parts.size() + ignored) * kProtectedKeyBytes,
          charge)) {
    Protection& protection = protections_[announcement.sender].emplace_back();
    ++protection_count_;
    protection.until_sequence = announcement.sequence + announcement.keep;
    protection.until = now + absl::Seconds(wire::kHintSeconds);
    expires_at_ = std::min(expires_at_, protection.until);
    protection.charge = std::move(charge);
    protection.parts.reserve(parts.size());
    protection.keys.reserve(ignored);
    TableKeysList cold;
    for (const auto& [table, keys, resident] : endangered.parts()) {
      const size_t count = Protect(*table, keys, protection);
      if (count <= resident) continue;
      cold.push_back({table, keys.first(count).subspan(resident)});
    }
    has_enough = loader_.Gather(cold, bytes_max);
    ignored -= protection.keys.size();
  }
  counters_.announced_keys.Add(key_count - ignored);
  counters_.announced_keys_ignored.Add(ignored);
  return has_enough;
}

void AnnouncedRows::FetchGathered() {
  gathered_ = 0;
  loader_.FetchGathered();
}

size_t AnnouncedRows::Protect(TableShard& table, std::span<const Key> keys,
                              Protection& protection) {
  Protection::Part& part = protection.parts.emplace_back();
  part.table = table.Protect();
  part.table->Prefetch(keys);
  const uint64_t keys_max = std::max<uint64_t>(
      KeptRecordsMax(table.budget() / table.layout().stride()), 1);
  for (const Key key : keys) {
    if (part.table->size() >= keys_max) break;
    part.table->Add(key);
    protection.keys.push_back(key);
    ++part.count;
  }
  return part.count;
}

void AnnouncedRows::Expire(absl::Duration now) {
  if (is_gathering() && now >= gathered_at_ + kGatherTime) FetchGathered();
  if (now < expires_at_) return;
  expires_at_ = absl::InfiniteDuration();
  for (auto& [sender, own] : protections_) {
    protection_count_ -=
        own.remove_if([&](const Protection& one) { return one.until <= now; });
    if (!own.empty()) expires_at_ = std::min(expires_at_, own.front().until);
  }
  absl::erase_if(protections_,
                 [](const auto& entry) { return entry.second.empty(); });
}

}  // namespace paramo
