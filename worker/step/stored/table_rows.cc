#include "worker/step/stored/table_rows.h"

#include <algorithm>
#include <iterator>
#include <span>
#include <utility>

#include "absl/time/clock.h"
#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/routing/write_mark.h"
#include "paramo/checkpoint.h"
#include "worker/step/client_status.h"

namespace paramo {
namespace {

// About 1 MiB of values.
size_t RowsPerCall(const Table& table) { return (1 << 18) / table.dim() + 1; }

// Keeps the rows `kept`, which are ascending, of an array of `count` rows.
template <typename T>
void KeepRows(std::span<const size_t> kept, size_t count,
              std::vector<T>& array) {
  const size_t width = array.size() / count;
  size_t size = 0;
  for (const size_t row : kept) {
    for (size_t i = 0; i < width; ++i) array[size++] = array[row * width + i];
  }
  array.resize(size);
}

// Deletes the rows of `target` that `source` lacks.
absl::Status DeleteOtherRows(const Table& source, const Table& target) {
  PhaseProgress progress("comparing table " + target.name());
  return ScanRows(target, {}, progress, [&](RowBatch& batch) -> Status {
    const Result<RowBatch> found = source.Read(batch.keys);
    if (!found.ok()) return found.status();
    std::vector<uint64_t> others;
    for (size_t i = 0; i < batch.keys.size(); ++i) {
      if (found->counters[i].count == 0) others.push_back(batch.keys[i]);
    }
    return others.empty() ? Status() : target.Delete(others).status();
  });
}

// An assign creates a row that was deleted after it was read. Such a row has
// the count of a new row, whereas the count of any other has risen.
Status DeleteRecreatedRows(const Table& table, std::span<const uint64_t> keys,
                           std::span<const uint32_t> counts_before) {
  const Result<RowBatch> rows = table.Read(keys);
  if (!rows.ok()) return rows.status();
  const uint32_t first = std::max(table.info().spec.admit_after, 1U);
  std::vector<uint64_t> recreated;
  for (size_t i = 0; i < keys.size(); ++i) {
    // Servers report a lower count as admit_after, which can hide the rise.
    if (first > 1 && counts_before[i] == first) continue;
    if (rows->counters[i].count == first) recreated.push_back(keys[i]);
  }
  return recreated.empty() ? Status() : table.Delete(recreated).status();
}

Status RevertBatch(const RowBatch& copied, const Table& table) {
  const Result<RowBatch> current = table.Read(copied.keys);
  if (!current.ok()) return current.status();
  RowBatch changed;
  std::vector<uint32_t> counts;
  for (size_t i = 0; i < copied.keys.size(); ++i) {
    const auto row = [&](const std::vector<float>& all) {
      const size_t width = all.size() / copied.keys.size();
      return std::span(all).subspan(i * width, width);
    };
    const RowCounters& then = copied.counters[i];
    const RowCounters& now = current->counters[i];
    if (now.count < then.count) continue;  // only a deletion lowers a count
    if (now.step == then.step &&
        std::ranges::equal(row(current->values), row(copied.values)) &&
        std::ranges::equal(row(current->slots), row(copied.slots))) {
      continue;
    }
    changed.keys.push_back(copied.keys[i]);
    std::ranges::copy(row(copied.values), std::back_inserter(changed.values));
    std::ranges::copy(row(copied.slots), std::back_inserter(changed.slots));
    // Assigning a count would clear the tag.
    changed.counters.push_back({.step = then.step, .last_use = now.last_use});
    counts.push_back(now.count);
  }
  if (changed.keys.empty()) return {};
  FaultPoint("worker.best.reverting");
  const auto done = table.Assign(changed.keys, changed.values, changed.state());
  if (!done.ok()) return done.status();
  return DeleteRecreatedRows(table, changed.keys, counts);
}

}  // namespace

absl::Status ScanRows(const Table& table, const ScanOptions& options,
                      absl::FunctionRef<Status(RowBatch&)> visit) {
  RowScanner scanner = table.Scan(options);
  for (RowBatch batch;;) {
    const Result<bool> more = scanner.Next(batch);
    if (!more.ok() || !*more) return FromClient(more.status());
    PARAMO_RETURN_IF_ERROR(FromClient(visit(batch)));
  }
}

absl::Status ScanRows(const Table& table, const ScanOptions& options,
                      PhaseProgress& progress,
                      absl::FunctionRef<Status(RowBatch&)> visit) {
  RowScanner scanner = table.Scan(options);
  uint64_t rows = 0;
  for (RowBatch batch;;) {
    const Result<bool> more = scanner.Next(batch);
    PARAMO_RETURN_IF_ERROR(FromClient(more.status()));
    if (!*more) break;
    rows += batch.keys.size();
    PARAMO_RETURN_IF_ERROR(FromClient(visit(batch)));
    PARAMO_RETURN_IF_ERROR(progress.Advance(rows));
  }
  progress.Finish();
  return absl::OkStatus();
}

absl::StatusOr<TableState> FetchTableRows(Cluster& cluster,
                                          const std::string& name,
                                          const std::vector<uint64_t>& keys,
                                          bool is_dense) {
  const Result<Table> table = cluster.OpenTable(name);
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  TableState rows;
  PhaseProgress progress("fetching table " + name);
  for (size_t at = 0, count = 0; at < keys.size(); at += count) {
    count = std::min(RowsPerCall(*table), keys.size() - at);
    const auto part = table->Read(std::span(keys).subspan(at, count));
    PARAMO_RETURN_IF_ERROR(FromClient(part.status()));
    for (size_t i = 0; i < count; ++i) {
      const RowCounters& row = part->counters[i];
      if (!is_dense && row.count == 0) continue;  // it has just been deleted
      const auto append = [&](const auto& all, std::vector<float>& out) {
        const size_t width = all.size() / count;
        std::copy_n(all.data() + i * width, width, std::back_inserter(out));
      };
      rows.keys.push_back(keys[at + i]);
      append(part->values, rows.values);
      append(part->slots, rows.slots);
      rows.steps.push_back(row.step);
      if (!is_dense) rows.last_uses.push_back(row.last_use);
    }
    PARAMO_RETURN_IF_ERROR(
        progress.Advance(at + count, 1.0 * (at + count) / keys.size()));
  }
  progress.Finish();
  return rows;
}

absl::Status RemoveExpiredRows(Cluster& cluster, const std::string& name,
                               TableState& rows) {
  const Result<Table> table = cluster.OpenTable(name);
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  const uint64_t expiry = table->info().spec.expire_after_seconds;
  if (expiry == 0 || rows.last_uses.empty()) return absl::OkStatus();
  const Result<uint32_t> cluster_date = FetchRowDate(cluster);
  PARAMO_RETURN_IF_ERROR(FromClient(cluster_date.status()));
  // One wrong date must not cost any rows.
  const uint64_t now =
      std::min<uint64_t>(*cluster_date, absl::ToUnixSeconds(absl::Now()));
  const size_t count = rows.keys.size();
  std::vector<size_t> kept;
  for (size_t row = 0; row < count; ++row) {
    const uint64_t time = rows.last_uses[row];
    if (time == 0 || time + expiry >= now) kept.push_back(row);
  }
  if (kept.size() == count) return absl::OkStatus();
  LogWarning(
      "%d of the %d saved rows of %s have expired, and are not loaded; to keep "
      "them, raise tables.expire_after and load the file again",
      count - kept.size(), count, name);
  KeepRows(kept, count, rows.keys);
  KeepRows(kept, count, rows.values);
  KeepRows(kept, count, rows.slots);
  KeepRows(kept, count, rows.steps);
  KeepRows(kept, count, rows.last_uses);
  return absl::OkStatus();
}

absl::Status ReplaceTableRows(Cluster& cluster, const std::string& name,
                              const TableState& rows) {
  const Result<Table> table = cluster.OpenTable(name);
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  const auto delete_others = [&](RowBatch& batch) -> Status {
    std::erase_if(batch.keys, [&](uint64_t key) {
      return std::ranges::binary_search(rows.keys, key);
    });
    if (batch.keys.empty()) return {};
    return table->Delete(batch.keys).status();
  };
  PhaseProgress clearing("clearing table " + name);
  PARAMO_RETURN_IF_ERROR(ScanRows(*table, {}, clearing, delete_others));
  PhaseProgress progress("loading table " + name);
  for (size_t at = 0, count = 0; at < rows.keys.size(); at += count) {
    count = std::min(RowsPerCall(*table), rows.keys.size() - at);
    const auto part = [&](const auto& all) {
      const size_t width = all.size() / rows.keys.size();
      return std::span(all).subspan(at * width, count * width);
    };
    std::vector<RowCounters> counters(count);
    for (size_t i = 0; const uint64_t step : part(rows.steps)) {
      counters[i++].step = static_cast<uint32_t>(step);
    }
    for (size_t i = 0; const uint64_t time : part(rows.last_uses)) {
      counters[i++].last_use = static_cast<uint32_t>(time);
    }
    const auto written = table->Assign(part(rows.keys), part(rows.values),
                                       {part(rows.slots), counters});
    PARAMO_RETURN_IF_ERROR(FromClient(written.status()));
    PARAMO_RETURN_IF_ERROR(
        progress.Advance(at + count, 1.0 * (at + count) / rows.keys.size()));
  }
  progress.Finish();
  return absl::OkStatus();
}

absl::Status CopyTableRows(Cluster& cluster, const std::string& source,
                           const std::string& target) {
  const Result<Table> from = cluster.OpenTable(source);
  PARAMO_RETURN_IF_ERROR(FromClient(from.status()));
  Result<Table> to = cluster.OpenTable(target);
  if (to.status().code() == Code::kNotFound) {
    TableSpec spec = from->info().spec;
    spec.name = target;
    spec.expire_after_seconds = 0;
    spec.max_rows = 0;
    to = cluster.CreateTable(spec);
  }
  PARAMO_RETURN_IF_ERROR(FromClient(to.status()));
  PARAMO_RETURN_IF_ERROR(DeleteOtherRows(*from, *to));
  PhaseProgress progress("copying table " + source);
  return ScanRows(
      *from, {.with_slots = true}, progress, [&](RowBatch& batch) -> Status {
        return to->Assign(batch.keys, batch.values, batch.state()).status();
      });
}

absl::Status RevertTableRows(Cluster& cluster, const std::string& copy,
                             const std::string& target) {
  const Result<Table> from = cluster.OpenTable(copy);
  PARAMO_RETURN_IF_ERROR(FromClient(from.status()));
  const Result<Table> to = cluster.OpenTable(target);
  PARAMO_RETURN_IF_ERROR(FromClient(to.status()));
  PARAMO_RETURN_IF_ERROR(DeleteOtherRows(*from, *to));
  PhaseProgress progress("reverting table " + target);
  return ScanRows(*from, {.with_slots = true}, progress,
                  [&](RowBatch& batch) { return RevertBatch(batch, *to); });
}

Result<Table> CreateMetadataTable(Cluster& cluster, const JobFile& job,
                                  TableSpec spec) {
  spec.durability = job.BookkeepingDurability();
  if (const Result<Table> table = cluster.OpenTable(spec.name); table.ok()) {
    const TableSpec& stored = table->info().spec;
    if (stored.rule.name == spec.rule.name) spec.rule = stored.rule;
    spec.schedule = stored.schedule;
    spec.clipping = stored.clipping;
    if (spec.durability == sdk::Durability::kSynced &&
        stored.durability != spec.durability) {
      LogWarning(
          "tables.durability: table %s remains from an earlier model, and is "
          "not synced; use another tables.prefix to get only synced tables",
          spec.name);
    }
    spec.durability = stored.durability;
  }
  return cluster.CreateTable(spec);
}

absl::Status DropIfPresent(Cluster& cluster, const std::string& name) {
  const Status dropped = cluster.DropTable(name);
  return dropped.code() == Code::kNotFound ? absl::OkStatus()
                                           : FromClient(dropped);
}

absl::Status MarkLoad(Cluster& cluster, const JobFile& job,
                      const std::string& table) {
  TableSpec mark;
  mark.name = WriteMarkName(table);
  mark.dim = 1;
  mark.seed = kLoadMarkSeed;
  mark.durability = job.BookkeepingDurability();
  const Status created = cluster.CreateTable(mark).status();
  return created.code() == Code::kAlreadyExists ? absl::OkStatus()
                                                : FromClient(created);
}

}  // namespace paramo
