#include "server/coordinator/snapshots/manifest_builder.h"

#include <algorithm>
#include <map>
#include <set>
#include <span>
#include <string>
#include <utility>

#include "absl/algorithm/container.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/routing/erasure_log.h"
#include "common/routing/write_mark.h"
#include "common/snapshot/manifest.h"
#include "paramo/v1/snapshot.pb.h"

namespace paramo {
namespace {

constexpr int kLayersMax = 32;

uint64_t RowsOf(const v1::ManifestLayer& layer) {
  uint64_t rows = 0;
  for (const v1::ManifestChunk& chunk : layer.rows()) rows += chunk.records();
  return rows;
}

// Returns each layer's count of rows and deleted keys.
std::vector<uint64_t> CountRecords(const v1::ManifestTable& table) {
  std::vector<uint64_t> records;
  for (const v1::ManifestLayer& layer : table.layers()) {
    uint64_t& count = records.emplace_back(RowsOf(layer));
    for (const auto& chunk : layer.deletions()) count += chunk.records();
  }
  return records;
}

// Deleted keys count as obsolete, because merges would keep them forever.
bool MayMerge(const v1::ManifestTable& table) {
  const std::vector<uint64_t> records = CountRecords(table);
  return absl::c_accumulate(records, uint64_t{0}) < 2 * table.rows() &&
         ChooseLayersToMerge(records).has_value();
}

// A restore reads every layer, so a chain ends when half of it is obsolete.
bool MayExtend(const v1::ManifestTable& table) {
  if (table.layers_size() >= kLayersMax) return MayMerge(table);
  uint64_t stored = 0;
  for (const v1::ManifestLayer& layer : table.layers()) stored += RowsOf(layer);
  return stored < 2 * table.rows();
}

// Lsns are comparable only within one history.
bool HasSameHistories(const v1::Manifest& parent,
                      const v1::ClusterState& state) {
  return std::equal(
      parent.shards().begin(), parent.shards().end(), state.shards().begin(),
      state.shards().end(),
      [](const auto& a, const auto& b) { return a.history() == b.history(); });
}

}  // namespace

std::string NameTables(const std::vector<std::string>& names) {
  constexpr size_t kShownMax = 5;
  const size_t shown = std::min(names.size(), kShownMax);
  return absl::StrCat(names.size() == 1 ? "table " : "tables ",
                      absl::StrJoin(std::span(names).first(shown), ", "),
                      shown < names.size()
                          ? absl::StrCat(" and ", names.size() - shown, " more")
                          : "");
}

absl::StatusOr<std::string> AddTables(const v1::CreateSnapshotRequest& request,
                                      const tls::Identity& caller,
                                      const Selection& selection,
                                      const v1::ClusterState& state,
                                      v1::Manifest& manifest) {
  std::set<std::string> missing(request.tables().begin(),
                                request.tables().end());
  // An incomplete table must not be saved without its mark.
  std::set<std::string> marks;
  for (const std::string& name : missing) marks.insert(WriteMarkName(name));
  std::vector<std::string> staging;
  for (const v1::Table& table : state.tables()) {
    const std::string& name = table.spec().name();
    // A restore must never set a log back.
    if (IsErasureLog(table.spec())) continue;
    if (request.tables().empty() &&
        !(caller.CheckName(name).ok() && selection.HasTable(name))) {
      continue;
    }
    if (request.tables().empty() && IsStagingTableName(name)) {
      staging.push_back(name);
    } else if (request.tables().empty() || missing.erase(name) > 0 ||
               marks.contains(name)) {
      v1::ManifestTable& added = *manifest.add_tables();
      added.set_id(table.id());
      *added.mutable_spec() = table.spec();
    }
  }
  if (!missing.empty() &&
      (manifest.schedule().empty() || manifest.tables().empty())) {
    return absl::NotFoundError(absl::StrCat(
        "no table is named ", *missing.begin(), "; see `paramo table list`"));
  }
  if (manifest.tables().empty()) {
    return absl::FailedPreconditionError(
        "the cluster has no tables to snapshot");
  }
  if (!staging.empty()) {
    manifest.add_warnings(absl::StrCat("left out ", NameTables(staging),
                                       " of an unfinished restore"));
  }
  for (const v1::ManifestTable& table : manifest.tables()) {
    if (!IsWriteMark(table.spec().name())) continue;
    manifest.add_warnings(absl::StrCat(
        "an upload, a load or an import had not finished, as table ",
        table.spec().name(), " shows"));
  }
  if (missing.empty()) return "";
  manifest.add_warnings(
      absl::StrCat("left out ", NameTables({missing.begin(), missing.end()}),
                   ", which the schedule names but the cluster no longer has"));
  return *manifest.warnings().rbegin();
}

std::vector<std::string> FindLaterTables(const tls::Identity& caller,
                                         const v1::ClusterState& state,
                                         const v1::Manifest& manifest) {
  std::set<uint32_t> planned;
  for (const auto& table : manifest.tables()) planned.insert(table.id());
  std::vector<std::string> later;
  for (const v1::Table& table : state.tables()) {
    const std::string& name = table.spec().name();
    if (!planned.contains(table.id()) && caller.CheckName(name).ok() &&
        !IsStagingTableName(name) && !IsErasureLog(table.spec())) {
      later.push_back(name);
    }
  }
  return later;
}

void NoteLeftOut(const std::vector<std::string>& tables, const char* event,
                 v1::Manifest& manifest) {
  if (tables.empty()) return;
  for (const std::string& name : tables) {
    if (std::ranges::contains(manifest.left_out_tables(), name)) continue;
    manifest.add_left_out_tables(name);
  }
  manifest.add_warnings(absl::StrCat("left out ", NameTables(tables), ", ",
                                     event, " while the snapshot was taken"));
}

void NoteTornSteps(const CutLevel& level, const v1::ClusterState& state,
                   v1::Manifest& manifest) {
  if (const size_t torn = level.stalled.size() + level.colours.size()) {
    manifest.add_warnings(absl::StrCat(
        torn,
        " client session(s) stopped in the middle of a push; like the "
        "cluster, the snapshot contains only the parts that arrived"));
  }
  for (const v1::JobState& job : state.jobs()) {
    if (!level.rounds.contains(job.id())) continue;
    manifest.add_warnings(absl::StrCat(
        "job ", job.name(), " has stalled in round ",
        level.rounds.at(job.id()) - 1,
        "; like the cluster, the snapshot has that round on only some shards, "
        "and a restore continues after it"));
  }
}

v1::CapturePlan InheritLayers(const v1::Manifest& parent,
                              const v1::ClusterState& state,
                              v1::Manifest& manifest) {
  const bool related = HasSameHistories(parent, state);
  v1::CapturePlan plan;
  for (int id = 0; id < state.shards_size(); ++id) {
    (*plan.mutable_shards())[id] = related ? parent.shards(id).lsn() : 0;
  }
  std::map<uint32_t, const v1::ManifestTable*> bases;
  for (const v1::ManifestTable& table : parent.tables()) {
    if (related && MayExtend(table)) bases[table.id()] = &table;
  }
  for (v1::ManifestTable& table : *manifest.mutable_tables()) {
    const v1::ManifestTable* base = bases[table.id()];
    // The counts in a layer tell rows from pending keys for one admit_after.
    if (base != nullptr &&
        base->spec().admit_after() == table.spec().admit_after()) {
      *table.mutable_layers() = base->layers();
    }
    (*plan.mutable_tables())[table.id()] = !table.layers().empty();
  }
  manifest.set_parent(parent.name());
  plan.set_parent_id(parent.id());
  return plan;
}

std::string DropUnfitLayers(const Scrubber::Damage& damage, absl::Time oldest,
                            v1::CapturePlan& plan, v1::Manifest& manifest) {
  const auto is_damaged = [&](const Chunk& chunk) {
    return damage.contains(chunk.key());
  };
  std::map<std::string, std::vector<std::string>> by_reason;
  for (v1::ManifestTable& table : *manifest.mutable_tables()) {
    if (table.layers().empty()) continue;
    const bool damaged =
        !damage.empty() && absl::c_any_of(AllChunks(table), is_damaged);
    if (!damaged &&
        absl::FromUnixMillis(table.layers(0).created_unix_ms()) >= oldest) {
      continue;
    }
    by_reason[damaged ? "a damaged" : "an old"].push_back(table.spec().name());
    table.clear_layers();
    (*plan.mutable_tables())[table.id()] = false;
  }
  return absl::StrJoin(by_reason, "; ", [](std::string* out, const auto& why) {
    absl::StrAppend(out, "wrote ", NameTables(why.second),
                    " in full to replace ", why.first, " copy");
  });
}

void DropLayersWithDeletions(absl::Time oldest, v1::CapturePlan& plan,
                             v1::Manifest& manifest) {
  const auto deletes = [](const v1::ManifestLayer& layer) {
    return !layer.deletions().empty();
  };
  for (v1::ManifestTable& table : *manifest.mutable_tables()) {
    if (absl::c_any_of(table.layers(), deletes) &&
        absl::FromUnixMillis(table.layers(0).created_unix_ms()) < oldest) {
      table.clear_layers();
      (*plan.mutable_tables())[table.id()] = false;
    }
  }
}

void DropUntrackedLayers(const std::vector<v1::HoldReply>& reports,
                         v1::CapturePlan& plan, v1::Manifest& manifest) {
  for (const v1::HoldReply& report : reports) {
    for (const uint32_t id : report.untracked_tables()) {
      (*plan.mutable_tables())[id] = false;
    }
  }
  for (v1::ManifestTable& table : *manifest.mutable_tables()) {
    if (!plan.tables().at(table.id())) table.clear_layers();
  }
}

void AddCut(const std::vector<v1::CutReply>& cuts, v1::Manifest& manifest) {
  std::map<uint32_t, v1::ManifestShard> shards;
  for (const v1::CutReply& cut : cuts) {
    for (const auto& [id, position] : cut.shards()) shards[id] = position;
    for (v1::ManifestTable& table : *manifest.mutable_tables()) {
      const auto part = cut.tables().find(table.id());
      if (part == cut.tables().end()) continue;
      table.set_rows(table.rows() + part->second.rows());
      table.set_slot_floats(part->second.slot_floats());
    }
  }
  for (const auto& [id, position] : shards) *manifest.add_shards() = position;
}

std::vector<Chunk> RemoveDroppedTables(
    const std::vector<v1::PollReply>& results, v1::Manifest& manifest) {
  std::set<uint32_t> dropped;
  for (const v1::PollReply& result : results) {
    dropped.insert(result.dropped_tables().begin(),
                   result.dropped_tables().end());
  }
  std::vector<std::string> names;
  std::vector<Chunk> chunks;
  auto& tables = *manifest.mutable_tables();
  for (auto table = tables.begin(); table != tables.end();) {
    if (!dropped.contains(table->id())) {
      ++table;
      continue;
    }
    table->clear_layers();  // the parent's
    for (const v1::PollReply& result : results) {
      const auto part = result.layers().find(table->id());
      if (part == result.layers().end()) continue;
      v1::ManifestLayer& layer = *table->add_layers() = part->second;
      layer.set_snapshot_id(manifest.id());
    }
    for (const Chunk& chunk : AllChunks(*table)) chunks.push_back(chunk);
    names.push_back(table->spec().name());
    table = tables.erase(table);
  }
  NoteLeftOut(names, "dropped", manifest);
  return chunks;
}

void AddLayers(const std::vector<v1::PollReply>& results,
               v1::Manifest& manifest) {
  std::map<uint32_t, v1::ManifestLayer> layers;
  for (const v1::PollReply& result : results) {
    for (const auto& [id, part] : result.layers()) layers[id].MergeFrom(part);
  }
  bool shares_chunks = false;
  for (v1::ManifestTable& table : *manifest.mutable_tables()) {
    v1::ManifestLayer& layer = layers[table.id()];
    layer.set_snapshot_id(manifest.id());
    layer.set_created_unix_ms(manifest.created_unix_ms());
    // Every row of a dense tensor changes, which makes older layers obsolete.
    if (RowsOf(layer) == table.rows() && layer.deletions().empty()) {
      table.clear_layers();
    }
    shares_chunks |= !table.layers().empty();
    const bool changed = !layer.rows().empty() || !layer.deletions().empty();
    if (changed || table.layers().empty()) {
      *table.add_layers() = std::move(layer);
    }
  }
  if (!shares_chunks) manifest.clear_parent();
}

std::optional<LayerRange> ExcessLayers(const v1::ManifestTable& table) {
  if (table.layers_size() <= kLayersMax) return std::nullopt;
  std::vector<uint64_t> records = CountRecords(table);
  records.pop_back();  // MayMerge approved the others before the cut
  return ChooseLayersToMerge(records);
}

}  // namespace paramo
