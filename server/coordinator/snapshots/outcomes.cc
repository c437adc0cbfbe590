#include "server/coordinator/snapshots/outcomes.h"

#include <algorithm>

#include "absl/strings/match.h"
#include "absl/strings/strip.h"
#include "common/versions/registry.h"
#include "paramo/v1/monitor.pb.h"
#include "server/coordinator/snapshots/losses.h"
#include "server/coordinator/snapshots/written_stores.h"

namespace paramo {

std::string FindPublishedModel(const v1::CreateSnapshotRequest& request) {
  if (!absl::StartsWith(request.name(), "version-")) return "";
  const std::string& url = request.url();
  for (absl::string_view name : request.tables()) {
    if (!absl::ConsumeSuffix(&name, ".model")) continue;
    const auto folder = versions::Registry::UrlOf("/any", name);
    if (folder.ok() &&
        absl::EndsWith(url, folder->substr(folder->rfind("/models/")))) {
      return std::string(name);
    }
  }
  return "";
}

absl::Status SnapshotOutcomes::Load(const std::string& value) {
  if (!v1::StoredSnapshots().ParseFromString(value)) {
    return absl::DataLossError("unreadable snapshot outcomes");
  }
  stored_ = value;
  return absl::OkStatus();
}

void SnapshotOutcomes::Add(const v1::StoredSnapshots::Entry& entry) {
  constexpr int kRecentMax = 10;
  v1::StoredSnapshots outcomes = Parse();
  *outcomes.add_recent() = entry;
  if (outcomes.recent_size() > kRecentMax) {
    outcomes.mutable_recent()->DeleteSubrange(0, 1);
  }
  if (entry.error().empty()) outcomes.set_newest_committed(entry.started());
  Store(outcomes);
}

void SnapshotOutcomes::UpdateMissing(const v1::Manifest& backup,
                                     const std::set<std::string>& existing) {
  constexpr int kMissingMax = 64;  // bounds the entry and the metric's series
  v1::StoredSnapshots outcomes = Parse();
  std::set<std::string> names(outcomes.missing().begin(),
                              outcomes.missing().end());
  names.insert(backup.missing().begin(), backup.missing().end());
  if (names.empty()) return;
  outcomes.clear_missing();
  for (const std::string& name : names) {
    if (existing.contains(name) && !HasWhole(backup, name) &&
        outcomes.missing_size() < kMissingMax) {
      outcomes.add_missing(name);
    }
  }
  Store(outcomes);
}

void SnapshotOutcomes::AddVersion(
    const v1::StoredSnapshots::VersionStore& published) {
  constexpr int kStoresMax = 64;
  v1::StoredSnapshots outcomes = Parse();
  auto& stores = *outcomes.mutable_version_stores();
  const auto known = std::find_if(
      stores.begin(), stores.end(),
      [&](const auto& store) { return store.url() == published.url(); });
  if (known != stores.end()) stores.erase(known);
  *stores.Add() = published;
  if (stores.size() > kStoresMax) stores.DeleteSubrange(0, 1);
  Store(outcomes);
}

std::string SnapshotOutcomes::NewestVersion(const std::string& url) const {
  const v1::StoredSnapshots outcomes = Parse();
  for (const auto& store : outcomes.version_stores()) {
    if (store.url() == url) return store.newest_snapshot();
  }
  return "";
}

void SnapshotOutcomes::FillVersionUsage(v1::ListSchedulesReply& reply) const {
  const v1::StoredSnapshots outcomes = Parse();
  for (const auto& store : outcomes.version_stores()) {
    v1::VersionUsage& usage = *reply.add_version_usage();
    usage.set_model(store.model());
    usage.set_url(store.url());
    usage.set_versions(store.versions());
    usage.set_registry_bytes(store.registry_bytes());
  }
}

v1::StoredSnapshots SnapshotOutcomes::Read() const {
  v1::StoredSnapshots outcomes = Parse();
  outcomes.clear_lineage();
  outcomes.clear_written();
  return outcomes;
}

void SnapshotOutcomes::EditWrittenStores(
    absl::FunctionRef<void(v1::WrittenStores&)> edit) {
  v1::StoredSnapshots outcomes = Parse();
  edit(GetWrittenStores(outcomes));
  if (outcomes.SerializeAsString() != stored_) Store(outcomes);
}

Lineage SnapshotOutcomes::BeginAttempt(uint64_t cluster_id,
                                       uint64_t snapshot_id, absl::Time now) {
  // 14 KB. Retention no longer deletes the snapshots of a forgotten writer.
  constexpr int kWritersMax = 1000;
  v1::StoredSnapshots outcomes = Parse();
  v1::StoredLineage& stored = *outcomes.mutable_lineage();
  auto& writers = *stored.mutable_writers();
  if (writers.empty()) stored.set_since_unix_ms(absl::ToUnixMillis(now));
  if (writer_id_ == 0 || writers.empty()) {
    writer_id_ = snapshot_id;
    writers.Add()->set_id(writer_id_);
    if (writers.size() > kWritersMax) writers.DeleteSubrange(0, 1);
  }
  v1::StoredLineage::Writer& current = *writers.rbegin();
  current.set_last_sequence(current.last_sequence() + 1);
  Store(outcomes);

  Lineage lineage = {.cluster_id = cluster_id,
                     .writer_id = writer_id_,
                     .last_sequence = {},
                     .since = absl::FromUnixMillis(stored.since_unix_ms())};
  for (const v1::StoredLineage::Writer& writer : writers) {
    lineage.last_sequence[writer.id()] = writer.last_sequence();
    lineage.writers.push_back(writer.id());
  }
  return lineage;
}

v1::StoredSnapshots SnapshotOutcomes::Parse() const {
  v1::StoredSnapshots outcomes;
  outcomes.ParseFromString(stored_);
  return outcomes;
}

void SnapshotOutcomes::Store(const v1::StoredSnapshots& outcomes) {
  stored_ = outcomes.SerializeAsString();
  changes_.Put(kKey, stored_);
}

}  // namespace paramo
