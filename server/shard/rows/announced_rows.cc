#include "server/shard/rows/announced_rows.h"

#include <algorithm>
#include <utility>

#include "common/wire/hint_limits.h"

namespace paramo {
namespace {

// The memory that a protection takes, with its entries in ProtectedKeys.
constexpr size_t kProtectedKeyBytes = 40;
constexpr size_t kProtectionBytes = 256;
// Each announcement looks at all protections of its shard.
constexpr size_t kProtectionsMax = 4096;

}  // namespace

AnnouncedRows::Protection::~Protection() {
  for (const Part& part : parts) __builtin_prefetch(part.table.get());
  absl::Span<const Key> rest = keys;
  for (const Part& part : parts) {
    part.table->Prefetch(rest.first(part.count));
    for (const Key key : rest.first(part.count)) part.table->Remove(key);
    rest.remove_prefix(part.count);
  }
}

void AnnouncedRows::Add(const Announcement& announcement, absl::Duration now,
                        uint64_t bytes_max) {
  protections_.remove_if([&](const Protection& old) {
    return old.sender == announcement.sender &&
           old.until_sequence <= announcement.sequence;
  });
  for (const auto& part : announcement.parts) tables_.PrefetchTable(part.table);
  TableKeysList parts;
  size_t key_count = 0;
  for (const Announcement::Part& part : announcement.parts) {
    TableShard* table = tables_.Find(part.table);
    if (table == nullptr || !table->has_cold()) continue;
    parts.push_back({table, part.keys});
    key_count += part.keys.size();
  }
  if (key_count == 0) return;
  BudgetCharge charge;
  if (protections_.size() >= kProtectionsMax ||
      !announcement.memory->TryCharge(
          kProtectionBytes + (parts.size() + key_count) * kProtectedKeyBytes,
          charge)) {
    counters_.announced_keys_ignored.Add(key_count);
    return;
  }

  Protection& protection = protections_.emplace_back();
  protection.sender = announcement.sender;
  protection.until_sequence = announcement.sequence + announcement.keep;
  protection.until = now + absl::Seconds(wire::kHintSeconds);
  protection.charge = std::move(charge);
  protection.parts.reserve(parts.size());
  protection.keys.reserve(key_count);
  std::vector<Key> added;
  added.reserve(key_count);  // the parts point into it
  for (auto& [table, keys] : parts) {
    const size_t first = added.size();
    Protect(*table, keys, protection, added);
    keys = absl::MakeConstSpan(added).subspan(first);
  }
  loader_.Prefetch(parts, bytes_max);
  counters_.announced_keys.Add(protection.keys.size());
  counters_.announced_keys_ignored.Add(key_count - protection.keys.size());
}

void AnnouncedRows::Protect(TableShard& table, absl::Span<const Key> keys,
                            Protection& protection, std::vector<Key>& added) {
  Protection::Part& part = protection.parts.emplace_back();
  part.table = table.Protect();
  part.table->Prefetch(keys);
  const uint64_t keys_max =
      std::max<uint64_t>(table.budget() / 4 / table.layout().stride(), 1);
  for (const Key key : keys) {
    if (part.table->size() >= keys_max) return;
    if (part.table->Add(key)) added.push_back(key);
    protection.keys.push_back(key);
    ++part.count;
  }
}

void AnnouncedRows::Expire(absl::Duration now) {
  while (!protections_.empty() && protections_.front().until <= now) {
    protections_.pop_front();
  }
}

}  // namespace paramo
