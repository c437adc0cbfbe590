#include "server/coordinator/recovery/erased_keys.h"

#include <algorithm>
#include <set>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "paramo/v1/snapshot.pb.h"
#include "server/coordinator/validate.h"

namespace paramo {
namespace {

constexpr int kErasedTablesMax = 16;

std::string StoreKeyOfErasure(const v1::ErasedKeys& keys) {
  return absl::StrCat(ErasedKeyRecord::kKeyPrefix,
                      absl::Hex(keys.id(), absl::kZeroPad16));
}

absl::Status CheckErasedKeys(const v1::ErasedKeys& keys) {
  if (keys.id() == 0 || keys.hashes().empty() || keys.tables().empty() ||
      std::cmp_greater(keys.hashes_size(), kKeysPerErasureMax) ||
      std::max(keys.tables_size(), keys.table_ids_size()) > kErasedTablesMax) {
    return absl::InvalidArgumentError(
        absl::StrCat("an erasure needs an id, 1 to ", kKeysPerErasureMax,
                     " keys, and 1 to ", kErasedTablesMax, " tables"));
  }
  for (const std::string& table : keys.tables()) {
    PARAMO_RETURN_IF_ERROR(ValidateName("table name", table));
  }
  return absl::OkStatus();
}

}  // namespace

ErasedKeyRecord::ErasedKeyRecord(Changes& changes) : changes_(changes) {}

ErasedKeyRecord::~ErasedKeyRecord() = default;

absl::Status ErasedKeyRecord::Load(const std::string& value) {
  v1::ErasedKeys keys;
  if (!keys.ParseFromString(value) || keys.id() == 0) {
    return absl::DataLossError("unreadable record of erased keys");
  }
  Insert(keys);
  return absl::OkStatus();
}

absl::Status ErasedKeyRecord::Add(const v1::ErasedKeys& keys, absl::Time date) {
  PARAMO_RETURN_IF_ERROR(CheckErasedKeys(keys));
  v1::ErasedKeys dated = keys;
  // Dates never fall along the list, even if the cluster's date does.
  dated.set_unix_ms(
      std::max<int64_t>(absl::ToUnixMillis(date),
                        entries_.empty() ? 0 : entries_.back()->unix_ms()));
  Insert(dated);
  Store(dated);
  Trim();
  return absl::OkStatus();
}

void ErasedKeyRecord::FillList(const v1::ListErasedKeysRequest& request,
                               v1::ListErasedKeysReply& reply) const {
  const std::set<std::string> names(request.tables().begin(),
                                    request.tables().end());
  const std::set<uint32_t> ids(request.table_ids().begin(),
                               request.table_ids().end());
  const auto has_name = [&](const std::string& name) {
    return names.contains(name);
  };
  const auto has_id = [&](uint32_t id) { return ids.contains(id); };
  for (const auto& entry : entries_) {
    if (entry->unix_ms() < request.since_unix_ms()) continue;
    const auto& tables = entry->tables();
    if (tables.empty() || std::any_of(tables.begin(), tables.end(), has_name) ||
        std::ranges::any_of(entry->table_ids(), has_id)) {
      *reply.add_erasures() = *entry;
    }
  }
}

void ErasedKeyRecord::Insert(const v1::ErasedKeys& keys) {
  std::erase_if(entries_,
                [&](const auto& entry) { return entry->id() == keys.id(); });
  const auto later = std::ranges::upper_bound(
      entries_, keys.unix_ms(), {},
      [](const auto& entry) { return entry->unix_ms(); });
  entries_.insert(later, std::make_unique<v1::ErasedKeys>(keys));
}

void ErasedKeyRecord::Store(const v1::ErasedKeys& keys) {
  changes_.Put(StoreKeyOfErasure(keys), keys.SerializeAsString());
}

void ErasedKeyRecord::Forget(v1::ErasedKeys& keys) {
  // Clearing the field would keep its memory.
  google::protobuf::RepeatedField<uint64_t>().Swap(keys.mutable_hashes());
  Store(keys);
}

void ErasedKeyRecord::Trim() {
  while (entries_.size() > kErasuresMax) {
    changes_.Delete(StoreKeyOfErasure(*entries_.front()));
    entries_.erase(entries_.begin());
    entries_.front()->clear_tables();
    entries_.front()->clear_table_ids();
    Forget(*entries_.front());
  }
  size_t hashes = 0;
  for (const auto& entry : entries_) hashes += entry->hashes().size();
  for (const auto& entry : entries_) {
    if (hashes <= kErasedKeysMax) break;
    hashes -= entry->hashes().size();
    if (!entry->hashes().empty()) Forget(*entry);
  }
}

}  // namespace paramo
