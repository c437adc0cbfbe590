#include "server/service/stored_rows.h"

#include <algorithm>
#include <map>
#include <optional>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/resources.h"
#include "common/base/status.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/shard_state.pb.h"
#include "server/service/in_parallel.h"
#include "server/service/replica_io.h"
#include "server/store/replace_rows.h"

namespace paramo {
namespace {

// What was read, and of each shard whether all of it could be.
struct Reading {
  std::vector<StoredShard> shards;
  std::vector<absl::Status> outcomes;
};

// Each loading thread seeks once per table, so a small store gets few threads.
constexpr uint64_t kBytesPerLoader = uint64_t{32} << 20;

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

// Fills the tables of `shards` in the order in which the store has their rows.
void ReadRows(const RowStore& rows, absl::Span<const ShardId> shards,
              RowMemory& memory, Reading& reading) {
  std::map<std::pair<TableId, ShardId>, TableShard*> ordered;
  for (const ShardId id : shards) {
    for (const auto& table : reading.shards[id].tables) {
      ordered[{table->config().id, id}] = table.get();
    }
  }
  const auto shard_count = static_cast<uint32_t>(reading.shards.size());
  uint64_t generation = 0;
  const auto fit_all = [&] {
    generation = memory.generation();
    for (const auto& entry : ordered) {
      entry.second->FitBudget(shard_count, &memory);
    }
  };
  fit_all();
  RowStore::Scanner scanner(rows);
  for (const auto& entry : ordered) {
    TableShard& table = *entry.second;
    absl::Status& outcome = reading.outcomes[table.shard()];
    if (!outcome.ok()) continue;
    const absl::Status scanned = scanner.ScanShard(
        table.config().id, table.shard(), [&](absl::string_view record) {
          PARAMO_RETURN_IF_ERROR(table.Restore(absl::MakeConstSpan(
              reinterpret_cast<const uint8_t*>(record.data()), record.size())));
          if (table.budgeted()) table.Evict(table.budget(), 1);
          if (generation != memory.generation()) fit_all();
          return absl::OkStatus();
        });
    outcome = Annotate(scanned, "loading table " + table.config().name);
  }
}

Reading ReadAll(const RowStore& rows, uint32_t count, RowMemory& memory) {
  Reading reading;
  reading.shards.resize(count);
  reading.outcomes = InParallel(count, [&](size_t i) {
    return ReadState(rows, static_cast<ShardId>(i), reading.shards[i]);
  });
  std::vector<ShardId> held;
  for (ShardId id = 0; id < count; ++id) {
    if (reading.shards[id].state != nullptr) held.push_back(id);
  }
  const size_t loaders = std::min<size_t>(
      AvailableCpus(), rows.Stats().bytes / kBytesPerLoader + 1);
  InParallel(loaders, [&](size_t i) {
    const size_t begin = held.size() * i / loaders;
    const size_t end = held.size() * (i + 1) / loaders;
    ReadRows(rows, absl::MakeSpan(held).subspan(begin, end - begin), memory,
             reading);
    return absl::OkStatus();
  });
  for (ShardId id = 0; id < count; ++id) {
    absl::Status& outcome = reading.outcomes[id];
    if (outcome.ok()) continue;
    outcome = Annotate(outcome, absl::StrCat("loading shard ", id));
    reading.shards[id] = {};
  }
  return reading;
}

// Rows first: a state says that all of its rows are there.
absl::Status CopyShard(const RowStore& from, ShardId id,
                       const v1::ShardState& state, RowStore& to) {
  FlushBatch batch(1);
  batch[0].shard = id;
  for (const v1::Table& table : state.tables()) {
    PARAMO_RETURN_IF_ERROR(
        from.ScanShard(table.id(), id, [&](absl::string_view record) {
          batch[0].AddRow(table.id(), record);
          if (batch[0].arena.size() < kFlushShardBytesMax) {
            return absl::OkStatus();
          }
          const absl::Status stored = to.Ingest(batch);
          batch[0].rows.clear();
          batch[0].arena.clear();
          return stored;
        }));
  }
  batch[0].state = state.SerializeAsString();
  batch[0].state_lsn = state.lsn();
  return to.Ingest(batch);
}

// Another store with all that `shards` has, in the place of `damaged` (null: it
// cannot even be opened). Returns where the damaged one is now.
absl::StatusOr<std::string> Replace(const std::string& data_dir,
                                    std::unique_ptr<RowStore> damaged,
                                    const std::vector<StoredShard>& shards) {
  PARAMO_ASSIGN_OR_RETURN(const std::string dir, PrepareNewRows(data_dir));
  PARAMO_ASSIGN_OR_RETURN(auto made, RowStore::Open(dir, {}));
  for (ShardId id = 0; id < shards.size(); ++id) {
    const v1::ShardState* state = shards[id].state.get();
    if (state == nullptr) continue;
    PARAMO_RETURN_IF_ERROR(
        Annotate(CopyShard(*damaged, id, *state, *made),
                 absl::StrCat("copying shard ", id, " into ", dir)));
  }
  made.reset();
  damaged.reset();
  return ReplaceRows(data_dir);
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
                                          MetaStore& meta, RowMemory& memory) {
  PARAMO_RETURN_IF_ERROR(FinishReplacingRows(data_dir));
  PARAMO_ASSIGN_OR_RETURN(const v1::ClusterState last, LastClusterState(meta));
  absl::StatusOr<std::unique_ptr<RowStore>> opened =
      RowStore::Open(data_dir, options);
  if (!opened.ok() && !absl::IsDataLoss(opened.status())) {
    return opened.status();
  }
  Reading reading;
  if (opened.ok()) {
    reading = ReadAll(**opened, last.shard_count(), memory);
  } else {
    reading.shards.resize(last.shard_count());
    reading.outcomes.assign(last.shard_count(), opened.status());
    LogError("%s", ToString(opened.status()));
  }
  std::vector<ShardId> lost;
  for (ShardId id = 0; id < reading.outcomes.size(); ++id) {
    const absl::Status& outcome = reading.outcomes[id];
    if (outcome.ok()) continue;
    if (!absl::IsDataLoss(outcome)) return outcome;
    if (opened.ok()) LogError("%s", ToString(outcome));
    lost.push_back(id);
  }
  if (opened.ok() && lost.empty()) {
    return StoredRows{*std::move(opened), std::move(reading.shards)};
  }

  // Noted before the damage is out of sight.
  PARAMO_RETURN_IF_ERROR(ReplicaIo::NoteRowsLost(meta, lost));
  PARAMO_ASSIGN_OR_RETURN(
      const std::string aside,
      Replace(data_dir, opened.ok() ? *std::move(opened) : nullptr,
              reading.shards));
  LogError(
      "the store is damaged: of %d of %d shards nothing can be used (%s). The "
      "damaged files are kept in %s; delete them when nobody needs them",
      lost.size(), last.shard_count(), absl::StrJoin(lost, ", "), aside);
  PARAMO_ASSIGN_OR_RETURN(auto store, RowStore::Open(data_dir, options));
  return StoredRows{std::move(store), std::move(reading.shards)};
}

}  // namespace paramo
