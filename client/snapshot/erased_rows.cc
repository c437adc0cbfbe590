#include "client/snapshot/erased_rows.h"

#include <algorithm>
#include <array>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/core/core.h"
#include "client/core/key_lister.h"
#include "client/snapshot/results.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "paramo/v1/manifest.pb.h"
#include "paramo/v1/snapshot.pb.h"

namespace paramo::client {
namespace {

// What an erasure may call one table of a snapshot.
struct TableAliases {
  std::vector<std::string> names;
  uint32_t id = 0;  // 0 if the snapshot is from another cluster

  bool AreNamedBy(const v1::ErasedKeys& erasure) const {
    const auto& tables = erasure.tables();
    return tables.empty() || std::ranges::contains(erasure.table_ids(), id) ||
           std::find_first_of(tables.begin(), tables.end(), names.begin(),
                              names.end()) != tables.end();
  }
};

absl::StatusOr<std::vector<uint64_t>> CollectErasedHashes(
    const v1::ListErasedKeysReply& reply, const TableAliases& table) {
  std::vector<uint64_t> hashes;
  for (const v1::ErasedKeys& erasure : reply.erasures()) {
    if (!table.AreNamedBy(erasure)) continue;
    if (erasure.hashes().empty()) {
      return absl::FailedPreconditionError(absl::StrCat(
          "the saved rows of ", table.names.front(),
          " are older than the cluster's record of erased keys, so they may "
          "include erased ones; load a later version or snapshot "
          "(docs/serve/erasing.md)"));
    }
    hashes.insert(hashes.end(), erasure.hashes().begin(),
                  erasure.hashes().end());
  }
  return hashes;
}

}  // namespace

uint64_t HashErasedKey(uint64_t cluster_id, uint64_t key) {
  const std::array<uint64_t, 2> salted = {cluster_id, key};
  return HashBytes64(salted.data(), sizeof salted);
}

ErasedKeySet::ErasedKeySet(uint64_t cluster_id, std::vector<uint64_t> hashes)
    : cluster_id_(cluster_id), hashes_(std::move(hashes)) {
  std::ranges::sort(hashes_);
  hashes_.erase(std::unique(hashes_.begin(), hashes_.end()), hashes_.end());
}

bool ErasedKeySet::Contains(uint64_t key) const {
  return !empty() &&
         std::ranges::binary_search(hashes_, HashErasedKey(cluster_id_, key));
}

ErasedRows::ErasedRows(Cluster& cluster, const v1::Manifest& stored,
                       const FinalNames& final_names)
    : cluster_(cluster) {
  for (const v1::ManifestTable& table : stored.tables()) {
    std::vector<std::string>& names = names_[table.id()];
    names.push_back(table.spec().name());
    const auto found = final_names.find(table.spec().name());
    if (found != final_names.end()) names.push_back(found->second);
  }
}

absl::StatusOr<std::vector<ErasedKeySet>> ErasedRows::Fetch(
    const v1::Manifest& loaded) const {
  Core& core = cluster_.core();
  const uint64_t cluster_id = core.view().map()->cluster_id();
  v1::ListErasedKeysRequest request;
  request.set_since_unix_ms(loaded.created_unix_ms());
  std::vector<TableAliases> tables;
  for (const v1::ManifestTable& table : loaded.tables()) {
    TableAliases& aliases = tables.emplace_back();
    aliases.names = names_.at(table.id());
    aliases.names.push_back(table.spec().name());
    if (loaded.cluster_id() == cluster_id) aliases.id = table.id();
    for (const std::string& name : aliases.names) request.add_tables(name);
    request.add_table_ids(aliases.id);
  }
  std::vector<ErasedKeySet> sets(tables.size());
  const auto reply = core.control().ListErasedKeys(request, core.Deadline({}));
  PARAMO_RETURN_IF_ERROR(reply.status());
  for (int i = 0; i < loaded.tables_size(); ++i) {
    if (loaded.tables(i).spec().has_tensor()) continue;
    PARAMO_ASSIGN_OR_RETURN(std::vector<uint64_t> hashes,
                            CollectErasedHashes(**reply, tables[i]));
    sets[i] = ErasedKeySet(cluster_id, std::move(hashes));
  }
  return sets;
}

absl::Status DeleteErasedRows(Cluster& cluster, const Table& table,
                              const ErasedKeySet& erased) {
  if (erased.empty()) return absl::OkStatus();
  KeyLister lister(cluster.core(), table, {.action = "load table"});
  while (!lister.done()) {
    std::vector<uint64_t> keys;
    PARAMO_RETURN_IF_ERROR(ToAbsl(lister.Next(keys)));
    std::erase_if(keys, [&](uint64_t key) { return !erased.Contains(key); });
    if (keys.empty()) continue;
    PARAMO_RETURN_IF_ERROR(ToAbsl(table.Delete(keys).status()));
  }
  return absl::OkStatus();
}

}  // namespace paramo::client
