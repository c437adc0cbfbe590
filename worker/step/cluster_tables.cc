#include "worker/step/cluster_tables.h"

#include <algorithm>
#include <span>
#include <utility>

#include "common/base/status.h"
#include "worker/step/client_status.h"
#include "worker/step/read_ahead.h"
#include "worker/step/stored/table_rows.h"

namespace paramo {
namespace {

// Floats fetched at once: 4 MiB, one message to each server.
constexpr size_t kFetchFloats = size_t{1} << 20;

// A limit that the job file does not name keeps its value.
Result<Table> CreateWithLimits(Cluster& cluster, TableSpec spec,
                               const TableChanges& limits) {
  const Result<Table> existing = cluster.OpenTable(spec.name);
  if (existing.ok()) KeepRowLimits(*existing, spec);
  bool differs = false;
  const auto set = [&differs](auto& value, const auto& wanted) {
    differs |= wanted.value_or(value) != value;
    value = wanted.value_or(value);
  };
  set(spec.admit_after, limits.admit_after);
  set(spec.expire_after_seconds, limits.expire_after_seconds);
  set(spec.max_rows, limits.max_rows);
  if (existing.ok() && differs) {
    const auto altered = cluster.AlterTable(spec.name, limits);
    if (!altered.ok()) return altered.status();
  }
  return cluster.CreateTable(spec);
}

}  // namespace

void KeepRowLimits(const Table& table, TableSpec& spec) {
  const TableSpec& actual = table.info().spec;
  spec.admit_after = actual.admit_after;
  spec.expire_after_seconds = actual.expire_after_seconds;
  spec.max_rows = actual.max_rows;
}

TableSpec TableSpecOf(const JobFile& job, const SparseTable& table,
                      size_t index) {
  TableSpec spec = job.SpecOf(table.name, table.seed_index.value_or(index));
  spec.dim = static_cast<uint32_t>(table.dim);
  if (table.dense && job.kind().has_layers) {
    spec.shape = {table.keys.size(), table.dim};
  }
  // Values are padded to 4 bytes, so a row of one value would not shrink.
  if (!table.dense && table.dim > 1) spec.storage = job.table_storage;
  if (table.uniform > 0) {
    spec.initializer.kind = Initializer::Kind::kUniform;
    spec.initializer.a = table.uniform;
  }
  return spec;
}

absl::Status ClusterTables::Create(Cluster& cluster, const JobFile& job,
                                   const std::vector<SparseTable>& tables) {
  staleness_ = static_cast<uint32_t>(job.prefetch_staleness);
  for (size_t t = 0; t < tables.size(); ++t) {
    const TableSpec spec = TableSpecOf(job, tables[t], t);
    const TableChanges limits =
        tables[t].dense ? TableChanges() : job.row_limits;
    PARAMO_RETURN_IF_ERROR(
        spec.shape.empty() ? Add(CreateWithLimits(cluster, spec, limits), spec)
                           : Add(cluster.CreateTensor(spec), spec));
  }
  return absl::OkStatus();
}

absl::Status ClusterTables::Open(Cluster& cluster, const JobFile& job,
                                 const std::vector<SparseTable>& tables) {
  for (size_t t = 0; t < tables.size(); ++t) {
    const TableSpec spec = TableSpecOf(job, tables[t], t);
    PARAMO_RETURN_IF_ERROR(spec.shape.empty()
                               ? Add(cluster.OpenTable(spec.name), spec)
                               : Add(cluster.OpenTensor(spec.name), spec));
  }
  return absl::OkStatus();
}

std::vector<Tensor> ClusterTables::Tensors(size_t count) const {
  std::vector<Tensor> tensors;
  for (size_t t = 0; t < count; ++t) {
    if (const auto* tensor = std::get_if<Tensor>(&tables_[t])) {
      tensors.push_back(*tensor);
    }
  }
  return tensors;
}

std::vector<std::optional<KeyPlan>> ClusterTables::Plan(
    const SparseModel* model, SparseStep& step) const {
  std::vector<std::optional<KeyPlan>> plans(tables_.size());
  const auto plan = [&](size_t t) -> std::span<const uint32_t> {
    return plans[t].emplace(table(t), step.parts[t].keys).inverse();
  };
  if (model != nullptr) model->Reorder(plan, step);
  for (size_t t = 0; t < tables_.size(); ++t) {
    if (!plans[t] && std::holds_alternative<Table>(tables_[t])) plan(t);
  }
  return plans;
}

void ClusterTables::Announce(Cluster& cluster, const SparseStep& step) const {
  std::vector<AnnouncedKeys> parts;
  for (size_t t = 0; t < tables_.size(); ++t) {
    if (const auto* table = std::get_if<Table>(&tables_[t])) {
      parts.push_back({*table, step.parts[t].keys});
    }
  }
  // The coming steps, this one, and two that a backup may still have to apply.
  // Each stale step adds a batch that is read ahead, and a push in flight.
  cluster.Announce(parts, /*keep=*/ReadAhead::kDepthMax + 3 + 2 * staleness_);
}

TrainedRows ClusterTables::rows() const {
  using Keys = const std::vector<uint64_t>&;
  return {[this](size_t table, Keys keys) { return Fetch(table, keys); },
          [this](Keys keys) { return FetchExisting(keys); }};
}

absl::StatusOr<std::vector<uint64_t>> ClusterTables::FetchKeys(
    size_t table) const {
  const Table& source = std::get<Table>(tables_[table]);
  std::vector<uint64_t> keys;
  PhaseProgress progress("listing table " + source.name());
  PARAMO_RETURN_IF_ERROR(ScanRows(source, {}, progress, [&](RowBatch& batch) {
    keys.insert(keys.end(), batch.keys.begin(), batch.keys.end());
    return Status();
  }));
  std::ranges::sort(keys);
  return keys;
}

absl::StatusOr<std::vector<uint64_t>> ClusterTables::FetchExisting(
    const std::vector<uint64_t>& keys) const {
  const Table& table = std::get<Table>(tables_[0]);
  const uint32_t admitted = std::max(table.info().spec.admit_after, 1U);
  const Result<RowBatch> rows = table.Read(keys);
  PARAMO_RETURN_IF_ERROR(FromClient(rows.status()));
  std::vector<uint64_t> existing;
  for (size_t i = 0; i < keys.size(); ++i) {
    if (rows->counters[i].count >= admitted) existing.push_back(keys[i]);
  }
  return existing;
}

template <typename T>
absl::Status ClusterTables::Add(Result<T> table, const TableSpec& spec) {
  if (!table.ok()) return FromClient(table.status());
  const TableSpec& actual = table->info().spec;
  if (actual.dim != spec.dim || actual.shape != spec.shape) {
    return absl::InvalidArgumentError(
        "the shape of table " + spec.name +
        " does not match the model; use the job file that trained it");
  }
  tables_.emplace_back(*std::move(table));
  return absl::OkStatus();
}

absl::StatusOr<std::vector<float>> ClusterTables::Fetch(
    size_t index, std::span<const uint64_t> keys) const {
  if (const auto* tensor = std::get_if<Tensor>(&tables_[index])) {
    std::vector<float> values(tensor->size());
    PARAMO_RETURN_IF_ERROR(FromClient(tensor->Pull(values)));
    return values;
  }
  const Table& table = std::get<Table>(tables_[index]);
  const size_t dim = table.dim();
  std::vector<float> rows(keys.size() * dim);
  const size_t step = kFetchFloats / dim;
  for (size_t at = 0; at < keys.size(); at += step) {
    const size_t count = std::min(step, keys.size() - at);
    PARAMO_RETURN_IF_ERROR(FromClient(
        table.Pull(keys.subspan(at, count), {&rows[at * dim], count * dim})));
  }
  return rows;
}

}  // namespace paramo
