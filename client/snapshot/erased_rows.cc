#include "client/snapshot/erased_rows.h"

#include <algorithm>

#include "absl/strings/str_cat.h"
#include "client/core/core.h"
#include "client/core/key_lister.h"
#include "client/snapshot/results.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/routing/erasure_log.h"
#include "common/snapshot/repository.h"
#include "paramo/v1/manifest.pb.h"
#include "paramo/v1/snapshot.pb.h"

namespace paramo::client {
namespace {

// Returns null unless `url` has snapshots, and this process can list them.
std::unique_ptr<BlobStore> OpenIfInUse(const std::string& url) {
  auto store = OpenBlobStore(url);
  if (!store.ok()) return nullptr;
  const auto names = SnapshotRepository(**store).Names();
  return names.ok() && !names->empty() ? *std::move(store) : nullptr;
}

// Adds the keys that release 0.11.0 erased, if they are not in a log yet.
// Returns false if that release has forgotten some.
bool AddOldErasures(const v1::ListErasedKeysReply& reply, uint64_t cluster_id,
                    const TableAliases& names, ErasedKeySet& keys) {
  bool is_complete = true;
  std::vector<uint64_t> hashes;
  for (const v1::ErasedKeys& old : reply.erasures()) {
    const auto& tables = old.tables();
    if (tables.empty() ||
        std::ranges::find_first_of(names, tables) != names.end()) {
      is_complete &= !old.hashes().empty();
      hashes.append_range(old.hashes());
    }
  }
  keys.Add(cluster_id, std::move(hashes));
  return is_complete;
}

absl::Status DeleteErasedRows(Cluster& cluster, const Table& table,
                              const ErasedKeySet& erased) {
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

}  // namespace

// The cluster that took a snapshot has all of its erasures. Any other cluster
// depends on the store that the snapshot was first written to.
struct ErasedRows::Snapshot {
  Snapshot(BlobStore& given, v1::Manifest stored, const Cluster* cluster)
      : store(given),
        manifest(std::move(stored)),
        is_foreign(cluster == nullptr ||
                   manifest.cluster_id() != cluster->id()),
        is_copy(!manifest.store_url().empty() &&
                manifest.store_url() != store.url()),
        origin(is_foreign && is_copy ? OpenIfInUse(manifest.store_url())
                                     : nullptr) {
    places.emplace_back(store);
    if (origin != nullptr) places.emplace_back(*origin);
  }

  bool lacks_origin() const { return is_foreign && is_copy && !origin; }
  std::string DescribeLackingOrigin() const {
    return absl::StrCat("the snapshot was copied or moved from ",
                        Printable(manifest.store_url()),
                        ", which cannot be read and may have later erasures");
  }

  BlobStore& store;
  const v1::Manifest manifest;
  const bool is_foreign;
  const bool is_copy;
  const std::unique_ptr<BlobStore> origin;
  std::vector<erasure::StoreRuns> places;  // of `store`, and of `origin`
  FinalNames final_names;
  bool accepts_gaps = false;
  bool requires_origin = false;
};

ErasedRows::ErasedRows(Cluster& cluster, BlobStore& store,
                       const v1::Manifest& stored, FinalNames final_names,
                       bool accepts_gaps)
    : cluster_(&cluster),
      cluster_runs_(std::in_place, cluster),
      snapshot_(std::make_unique<Snapshot>(store, stored, &cluster)) {
  snapshot_->final_names = std::move(final_names);
  snapshot_->accepts_gaps = accepts_gaps;
}

ErasedRows::ErasedRows(BlobStore& store, const v1::Manifest& stored)
    : snapshot_(std::make_unique<Snapshot>(store, stored, nullptr)) {}

ErasedRows::ErasedRows(Cluster& cluster)
    : cluster_(&cluster), cluster_runs_(std::in_place, cluster) {}

ErasedRows::~ErasedRows() = default;

void ErasedRows::RequireOrigin() { snapshot_->requires_origin = true; }

std::vector<TableAliases> ErasedRows::ListAliases(
    const v1::Manifest& loaded) const {
  std::map<uint32_t, std::string> stored_names;
  for (const v1::ManifestTable& table : snapshot_->manifest.tables()) {
    stored_names[table.id()] = table.spec().name();
  }
  std::vector<TableAliases> tables;
  for (const v1::ManifestTable& table : loaded.tables()) {
    TableAliases& names = tables.emplace_back();
    const v1::TableSpec& spec = table.spec();
    if (spec.has_tensor() || IsRecordStore(spec.dim(), spec.seed())) continue;
    names = {stored_names[table.id()]};
    const auto renamed = snapshot_->final_names.find(names[0]);
    const std::string& name =
        renamed == snapshot_->final_names.end() ? spec.name() : renamed->second;
    if (name != names[0]) names.push_back(name);
  }
  return tables;
}

absl::StatusOr<std::vector<ErasedKeySet>> ErasedRows::Fetch(
    const std::vector<TableAliases>& tables) {
  // The runs are listed afterwards, so they have at least these erasures.
  PARAMO_ASSIGN_OR_RETURN(const auto reply, AskCoordinator(tables));
  std::map<std::string, uint64_t> newest;
  for (const auto& log : reply->logs()) newest[log.name()] = log.newest();
  if (snapshot_ != nullptr) {
    for (auto& place : snapshot_->places) {
      PARAMO_RETURN_IF_ERROR(place.Refresh());
    }
  }
  warnings_.clear();
  std::vector<ErasedKeySet> sets(tables.size());
  for (size_t i = 0; i < tables.size(); ++i) {
    if (tables[i].empty()) continue;
    std::string gap;
    if (cluster_ != nullptr &&
        !AddOldErasures(*reply, cluster_->id(), tables[i], sets[i])) {
      gap = "release 0.11.0 forgot keys that were erased after the snapshot";
    }
    for (const std::string& name : tables[i]) {
      for (const std::string& log : ListErasureLogs(name)) {
        PARAMO_ASSIGN_OR_RETURN(const auto* found, Collect(log, newest[log]));
        sets[i].Include(found->keys());
        if (gap.empty()) gap = FindGap(*found, tables[i].front());
      }
    }
    PARAMO_RETURN_IF_ERROR(JudgeGap(tables[i].front(), gap));
  }
  if (warnings_.empty() && snapshot_ != nullptr && snapshot_->lacks_origin()) {
    warnings_.push_back(snapshot_->DescribeLackingOrigin() +
                        "; if keys were erased since, erase them again");
  }
  erasure_count_ = reply->erasure_count();
  return sets;
}

absl::Status ErasedRows::Sweep(const std::vector<TableAliases>& tables,
                               OpenTable open) {
  absent_.resize(tables.size());
  while (true) {
    PARAMO_ASSIGN_OR_RETURN(auto erased, Fetch(tables));
    if (erased == absent_) return absl::OkStatus();
    for (size_t i = 0; i < tables.size(); ++i) {
      if (erased[i] == absent_[i]) continue;
      PARAMO_ASSIGN_OR_RETURN(const std::optional<Table> table, open(i));
      if (!table.has_value()) continue;
      PARAMO_RETURN_IF_ERROR(DeleteErasedRows(*cluster_, *table, erased[i]));
    }
    absent_ = std::move(erased);
  }
}

void ErasedRows::NameSource(const std::vector<TableAliases>& tables,
                            v1::PublishRestoreRequest& request) const {
  request.set_url(snapshot_->store.url());
  request.clear_source_tables();
  for (const TableAliases& names : tables) {
    if (names.empty() || names.front() != names.back()) continue;
    request.add_source_tables(names.front());
  }
}

absl::Status ErasedRows::RepeatAfterErasures(
    absl::FunctionRef<absl::Status()> attempt) {
  while (true) {
    absl::Status status = attempt();
    if (!absl::IsAborted(status)) return status;
    PARAMO_ASSIGN_OR_RETURN(const auto reply, AskCoordinator({}));
    if (std::exchange(erasure_count_, reply->erasure_count()) ==
        reply->erasure_count()) {
      return status;
    }
  }
}

absl::StatusOr<std::unique_ptr<v1::ListErasedKeysReply>>
ErasedRows::AskCoordinator(const std::vector<TableAliases>& tables) {
  if (cluster_ == nullptr) return std::make_unique<v1::ListErasedKeysReply>();
  v1::ListErasedKeysRequest request;
  request.set_reads_logs(true);
  request.set_since_unix_ms(
      snapshot_ != nullptr ? snapshot_->manifest.created_unix_ms() : INT64_MAX);
  for (const TableAliases& names : tables) {
    for (const std::string& name : names) request.add_tables(name);
  }
  Core& core = cluster_->core();
  return core.control().ListErasedKeys(request, core.Deadline({}));
}

absl::StatusOr<const erasure::Collector*> ErasedRows::Collect(
    const std::string& log, uint64_t newest) {
  std::vector<erasure::RunSource*> sources;
  if (newest != 0 && cluster_runs_) sources.push_back(&*cluster_runs_);
  erasure::LogPosition position = {
      .log = log, .marks = {newest}, .cut_unix_ms = INT64_MAX};
  if (snapshot_ != nullptr) {
    for (auto& place : snapshot_->places) sources.push_back(&place);
    position = erasure::LogPosition::Of(snapshot_->manifest, log);
    if (!snapshot_->is_foreign) position.only_cluster = cluster_->id();
  }
  auto& collector =
      collectors_.try_emplace(log, std::move(position)).first->second;
  if (snapshot_ != nullptr || collector.position().marks[0] != newest) {
    PARAMO_RETURN_IF_ERROR(collector.Update(sources, newest));
  }
  return &collector;
}

std::string ErasedRows::FindGap(const erasure::Collector& collector,
                                const std::string& source) const {
  if (!collector.gap().ok()) return std::string(collector.gap().message());
  const std::string& log = collector.position().log;
  // A store gets only the logs of its own tables.
  if (snapshot_ == nullptr || !snapshot_->is_foreign ||
      !std::ranges::contains(ListErasureLogs(source), log)) {
    return "";
  }
  if (!collector.has_marks()) {
    return absl::StrCat("files of ", snapshot_->store.UrlOf("erased/" + log),
                        " are missing");
  }
  const bool needs_origin = snapshot_->requires_origin || collector.has_runs();
  return needs_origin && snapshot_->lacks_origin()
             ? snapshot_->DescribeLackingOrigin()
             : "";
}

absl::Status ErasedRows::JudgeGap(const std::string& table,
                                  const std::string& gap) {
  if (gap.empty()) return absl::OkStatus();
  const std::string problem = absl::StrCat("the record of the erased keys of ",
                                           table, " may be incomplete: ", gap);
  if (snapshot_ == nullptr) return absl::FailedPreconditionError(problem);
  if (snapshot_->accepts_gaps || snapshot_->places.front().accepts_gaps()) {
    warnings_.push_back(problem + "; repeat your erasures");
    return absl::OkStatus();
  }
  return absl::FailedPreconditionError(
      absl::StrCat(problem, ". To load the rows anyway, ",
                   cluster_ == nullptr ? ""
                                       : "pass --allow-erased-keys or "
                                         "allow_erased_keys=True, or ",
                   "create the empty file ",
                   snapshot_->store.UrlOf(erasure::kAcceptedGapsKey),
                   "; then repeat your erasures, if there were any"));
}

}  // namespace paramo::client
