#include "server/service/startup/stored_rows.h"

#include <algorithm>
#include <atomic>
#include <bit>
#include <optional>
#include <utility>

#include "absl/container/flat_hash_set.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/fault_point.h"
#include "common/base/in_parallel.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/shard_state.pb.h"
#include "server/service/peers/replica_io.h"
#include "server/service/startup/mark_copies.h"
#include "server/service/startup/startup_damage.h"
#include "server/store/disk/replace_database.h"
#include "server/table/table_load.h"

namespace paramo {
namespace {

// Holds the shards that were read, and the status of reading each one.
struct Reading {
  std::vector<StoredShard> shards;
  std::vector<absl::Status> outcomes;
};

// Reports the bytes of the store that a phase has read. Threads: any.
class Meter {
 public:
  Meter(StartupProgress& progress, const char* phase, uint64_t total)
      : progress_(progress), phase_(phase), total_(total) {
    Add(0);
  }
  void Add(uint64_t bytes) {
    FaultPoint("server.load.step");
    progress_.Set(phase_, std::min<uint64_t>(done_ += bytes, total_), total_);
  }

 private:
  StartupProgress& progress_;
  const char* const phase_;
  const uint64_t total_;
  std::atomic<uint64_t> done_{0};
};

// Even a slow disk shows progress well within a grace.
constexpr uint64_t kReportedBytes = uint64_t{1} << 20;
constexpr size_t kCopyBatchBytes = size_t{16} << 20;

absl::Status ReadState(const RowStore& rows, ShardId id, StoredShard& stored) {
  PARAMO_ASSIGN_OR_RETURN(const std::optional<std::string> bytes,
                          rows.LoadState(id));
  if (!bytes.has_value()) return absl::OkStatus();  // never flushed here
  auto state = std::make_shared<v1::ShardState>();
  if (!state->ParseFromString(*bytes)) {
    return absl::DataLossError("its state cannot be read");
  }
  for (const v1::Table& table : state->tables()) {
    PARAMO_ASSIGN_OR_RETURN(auto config, MakeTableConfig(table));
    stored.tables.push_back(std::make_unique<TableShard>(*config, id));
  }
  stored.state = std::move(state);
  return absl::OkStatus();
}

Reading ReadStates(const RowStore& rows, uint32_t count) {
  Reading reading;
  reading.shards.resize(count);
  reading.outcomes = InParallel(count, [&](size_t i) {
    return ReadState(rows, static_cast<ShardId>(i), reading.shards[i]);
  });
  return reading;
}

absl::Status LoadTable(RowStore& rows, TableShard& table, uint32_t shard_count,
                       RowMemory& memory, Meter& meter) {
  const TableId id = table.config().id;
  uint64_t unreported = rows.Runs(id, table.shard())->bytes();
  uint64_t bytes = 0;
  const auto scan = [&](RowStore::VisitLoaded restore) {
    return rows.LoadTable(id, table.shard(),
                          [&](absl::string_view record, uint64_t sequence) {
                            bytes += record.size();
                            if (bytes >= kReportedBytes) {
                              unreported -= std::min(bytes, unreported);
                              meter.Add(std::exchange(bytes, 0));
                            }
                            return restore(record, sequence);
                          });
  };
  const absl::Status loaded = LoadRecords(table, shard_count, &memory, scan);
  if (unreported > 0) meter.Add(unreported);
  return Annotate(loaded, "loading table " + table.config().name);
}

struct LoadStyle {
  size_t threads = 1;
  bool hashes = false;  // for comparing the rows with those of other replicas
};

// All tables and the store's indexes claim their memory first, so that those
// loaded early leave room for the others.
Reading ReadAll(RowStore& rows, const RowStoreOptions& options, uint32_t count,
                RowMemory& memory, StartupProgress& progress, LoadStyle style) {
  Reading reading = ReadStates(rows, count);
  const RowStoreStats stats = rows.Stats();
  RowMemory::Account indexes(memory);
  indexes.Set(
      {.overhead = std::min(options.index_bytes_max,
                            stats.index_bytes + stats.records * 3 / 2)});
  std::vector<std::pair<uint64_t, TableShard*>> tables;  // with their bytes
  for (const StoredShard& shard : reading.shards) {
    for (const auto& table : shard.tables) {
      if (!reading.outcomes[table->shard()].ok()) break;
      table->SetStore(&rows);
      table->UpdateBudget(count, &memory);
      table->ExpectRecords(table->stored_runs().get());
      if (style.hashes) table->RollingChecksum(0);
      tables.emplace_back(table->stored_runs()->bytes(), table.get());
    }
  }
  Meter meter(progress, "loading rows", stats.run_bytes);
  std::sort(tables.rbegin(), tables.rend());  // the longest loads begin first
  const auto load = [&](size_t i) {
    return LoadTable(rows, *tables[i].second, count, memory, meter);
  };
  const std::vector<absl::Status> loaded =
      InParallel(tables.size(), load, style.threads);
  for (size_t i = 0; i < tables.size(); ++i) {
    reading.outcomes[tables[i].second->shard()].Update(loaded[i]);
  }
  return reading;
}

// Replay rebuilds a table that the shard's stored state does not have yet.
absl::Status DropUnusedRuns(RowStore& rows,
                            const std::vector<StoredShard>& shards) {
  absl::flat_hash_set<std::pair<TableId, ShardId>> used;
  for (const StoredShard& shard : shards) {
    for (const auto& table : shard.tables) {
      used.emplace(table->config().id, table->shard());
      rows.SetUse(table->config().id, table->shard(), table->use());
    }
  }
  return rows.DropWhere([&](TableId table, ShardId shard) {
    return !used.contains(std::pair(table, shard));
  });
}

// Copies the shards that `reading` has found intact, and records in it those
// that turn out not to be. A shard's state follows its rows.
absl::Status CopyShards(const RowStore& from, Reading& reading, RowStore& to,
                        Meter& meter) {
  FlushBatch batch;
  size_t bytes = 0;
  absl::Status written;
  const auto store_if_full = [&](ShardId shard) {
    if (bytes < kCopyBatchBytes) return absl::OkStatus();
    written = to.Ingest(batch, RowStore::Pace::kHurried);
    meter.Add(std::exchange(bytes, 0));
    batch.clear();
    batch.emplace_back().shard = shard;
    return written;
  };
  for (ShardId id = 0; id < reading.shards.size(); ++id) {
    const v1::ShardState* state = reading.shards[id].state.get();
    absl::Status& outcome = reading.outcomes[id];
    if (state == nullptr || !outcome.ok()) continue;
    batch.emplace_back().shard = id;
    for (const v1::Table& table : state->tables()) {
      outcome = from.ScanShard(table.id(), id, [&](absl::string_view record) {
        batch.back().AddRow(table.id(), record);
        bytes += record.size();
        return store_if_full(id);
      });
      if (!outcome.ok()) break;
    }
    PARAMO_RETURN_IF_ERROR(written);
    if (!outcome.ok()) continue;
    batch.back().state = state->SerializeAsString();
    bytes += batch.back().state.size();
    PARAMO_RETURN_IF_ERROR(store_if_full(id));
  }
  return to.Ingest(batch, RowStore::Pace::kHurried);
}

// Returns the shards that are damaged.
// Errors: the first outcome that is not damage
absl::StatusOr<std::vector<ShardId>> LostShards(const Reading& reading) {
  std::vector<ShardId> lost;
  for (ShardId id = 0; id < reading.outcomes.size(); ++id) {
    const absl::Status& outcome = reading.outcomes[id];
    if (outcome.ok()) continue;
    if (!absl::IsDataLoss(outcome)) {
      return Annotate(outcome, absl::StrCat("loading shard ", id));
    }
    lost.push_back(id);
  }
  return lost;
}

std::string WhereKept(const std::string& aside) {
  if (aside.empty()) return "";
  return absl::StrCat(". The files as they were are kept in ", aside,
                      "; delete them when the cluster is healthy");
}

// Puts a new store with the readable shards in the place of `old`, which is
// null if it cannot even be opened.
absl::Status Rebuild(const std::string& data_dir,
                     const RowStoreOptions& options,
                     std::unique_ptr<RowStore> old, Reading reading,
                     MetaStore& meta, StartupProgress& progress) {
  for (StoredShard& shard : reading.shards) shard.tables.clear();
  const bool migrating = old != nullptr && old->needs_migration();
  PARAMO_ASSIGN_OR_RETURN(const std::string dir,
                          PrepareNewDatabase(data_dir, "rows"));
  PARAMO_ASSIGN_OR_RETURN(
      auto made,
      RowStore::Open(dir, {.index_bytes_max = options.index_bytes_max}));
  if (old != nullptr) {
    if (migrating) LogInfo("converting the rows of an earlier release");
    Meter meter(progress, migrating ? "converting rows" : "copying intact rows",
                old->pages().bytes());
    const absl::Status copied = CopyShards(*old, reading, *made, meter);
    if (!copied.ok()) {
      made.reset();
      // Frees the partial copy.
      PrepareNewDatabase(data_dir, "rows").IgnoreError();
      return Annotate(copied, absl::StrCat("copying the rows into ", dir,
                                           ", which needs as much free space "
                                           "as the tables take"));
    }
  }
  PARAMO_ASSIGN_OR_RETURN(const std::vector<ShardId> lost, LostShards(reading));
  for (size_t i = 0; old != nullptr && i < lost.size(); ++i) {
    LogError("loading shard %d: %s", lost[i],
             ToString(reading.outcomes[lost[i]]));
  }
  made.reset();
  old.reset();
  PARAMO_RETURN_IF_ERROR(MarkCopies::ForgetRows(meta));
  if (migrating && lost.empty()) return ReplaceMigratedRows(data_dir);
  // The loss is recorded before the damaged store is replaced.
  if (!lost.empty()) {
    PARAMO_RETURN_IF_ERROR(StartupDamage::Note(
        meta, StartupDamage::Kind::kRows,
        {{lost.begin(), lost.end()},
         std::string(reading.outcomes[lost[0]].message())}));
  }
  PARAMO_RETURN_IF_ERROR(ReplicaIo::NoteRowsLost(meta, lost));
  PARAMO_ASSIGN_OR_RETURN(const std::string aside,
                          ReplaceDatabase(data_dir, "rows"));
  // If the number of shards is unknown, `lost` has every possible shard.
  std::string unusable = absl::StrJoin(lost, ", ");
  if (lost.size() == reading.shards.size()) unusable = "all";
  LogError("the store is damaged; unusable shards: %s%s",
           lost.empty() ? "none" : unusable, WhereKept(aside));
  return absl::OkStatus();
}

// Continues with a store that opens without its mark, such as an older copy. It
// is the best that an operator can accept if no other replica is left. Returns
// false if there is no such store.
absl::StatusOr<bool> KeepOlderRows(const std::string& data_dir,
                                   const absl::Status& cause, uint32_t count,
                                   MetaStore& meta) {
  const absl::StatusOr<std::string> clone = CloneDatabase(data_dir, "rows");
  if (!clone.ok() || !RowStore::Open(*clone, {.create = false}).ok()) {
    return false;
  }
  PARAMO_RETURN_IF_ERROR(StartupDamage::Note(
      meta, StartupDamage::Kind::kRows,
      {StartupDamage::AllShards(count), std::string(cause.message())}));
  PARAMO_RETURN_IF_ERROR(MarkCopies::ForgetRows(meta));
  PARAMO_ASSIGN_OR_RETURN(const std::string aside,
                          ReplaceDatabase(data_dir, "rows"));
  LogError("the store is damaged: its rows are out of date%s",
           WhereKept(aside));
  return true;
}

// Notes the lost shards that have a state again, because their files are back.
absl::Status NoteReturnedRows(const std::vector<StoredShard>& shards,
                              MetaStore& meta) {
  PARAMO_ASSIGN_OR_RETURN(const auto ended, ReplicaIo::EndedShards(meta));
  for (const ShardId id : ended) {
    PARAMO_ASSIGN_OR_RETURN(const auto ending, ReplicaIo::HowEnded(meta, id));
    if (ending != ReplicaIo::Ending::kRowsLost || id >= shards.size() ||
        shards[id].state == nullptr) {
      continue;
    }
    PARAMO_RETURN_IF_ERROR(StartupDamage::Note(
        meta, StartupDamage::Kind::kRows, {{id}, "lost rows were put back"}));
    PARAMO_RETURN_IF_ERROR(ReplicaIo::ForgetEnding(meta, id));
  }
  return absl::OkStatus();
}

absl::StatusOr<std::unique_ptr<RowStore>> OpenRows(
    const std::string& data_dir, const RowStoreOptions& options) {
  if (!options.create) {
    PARAMO_RETURN_IF_ERROR(CheckDatabaseExists(data_dir, "rows"));
  }
  return RowStore::Open(data_dir, options);
}

// Guesses the cluster's shard count for a server that has lost its metadata.
absl::StatusOr<uint32_t> GuessShardCount(const RowStore* rows) {
  const absl::StatusOr<uint32_t> stored =
      rows == nullptr ? absl::DataLossError("") : rows->CountStoredShards();
  if (absl::IsDataLoss(stored.status())) return kShardsMax;
  PARAMO_RETURN_IF_ERROR(stored.status());
  return *stored == 0 ? 0 : std::bit_ceil(*stored);
}

}  // namespace

absl::StatusOr<v1::ClusterState> LastClusterState(const MetaStore& meta) {
  PARAMO_ASSIGN_OR_RETURN(std::optional<std::string> bytes,
                          meta.Get(kLastStateKey));
  v1::ClusterState state;
  if (bytes.has_value() && !state.ParseFromString(*bytes)) {
    return absl::DataLossError("the last cluster state cannot be read");
  }
  return state;
}

absl::StatusOr<StoredRows> OpenStoredRows(const std::string& data_dir,
                                          const RowStoreOptions& options,
                                          MetaStore& meta, RowMemory& memory,
                                          StartupProgress& progress,
                                          size_t threads) {
  PARAMO_ASSIGN_OR_RETURN(const v1::ClusterState last, LastClusterState(meta));
  uint32_t count = last.shard_count();
  // Older rows may need a migration, and that may be followed by a repair.
  for (int rebuilds = 0;; ++rebuilds) {
    auto opened = OpenRows(data_dir, options);
    if (!opened.ok() && !absl::IsDataLoss(opened.status())) {
      return opened.status();
    }
    std::unique_ptr<RowStore> rows = opened.ok() ? std::move(*opened) : nullptr;
    if (rows == nullptr) LogError("%s", ToString(opened.status()));
    if (rows == nullptr && rebuilds == 0) {
      PARAMO_ASSIGN_OR_RETURN(
          const bool kept,
          KeepOlderRows(data_dir, opened.status(), count, meta));
      if (kept) continue;
    }
    if (count == 0) {
      PARAMO_ASSIGN_OR_RETURN(count, GuessShardCount(rows.get()));
    }
    Reading reading;
    if (rows == nullptr) {
      reading.shards.resize(count);
      reading.outcomes.assign(count, opened.status());
    } else if (rows->needs_migration() || !rows->damage().ok()) {
      if (!rows->damage().ok()) LogError("%s", ToString(rows->damage()));
      reading = ReadStates(*rows, count);
    } else {
      reading = ReadAll(*rows, options, count, memory, progress,
                        {.threads = threads, .hashes = last.replicas() > 1});
      PARAMO_ASSIGN_OR_RETURN(const auto lost, LostShards(reading));
      if (lost.empty()) {
        PARAMO_RETURN_IF_ERROR(NoteReturnedRows(reading.shards, meta));
        PARAMO_RETURN_IF_ERROR(DropUnusedRuns(*rows, reading.shards));
        return StoredRows{std::move(rows), std::move(reading.shards)};
      }
    }
    if (rebuilds == 3) {
      return absl::UnavailableError(
          absl::StrCat("rows written to ", data_dir,
                       " cannot be read back; replace the disk"));
    }
    PARAMO_RETURN_IF_ERROR(Rebuild(data_dir, options, std::move(rows),
                                   std::move(reading), meta, progress));
  }
}

}  // namespace paramo
