// The tables of a sparse model on a cluster.
#pragma once

#include <optional>
#include <span>
#include <variant>
#include <vector>

#include "absl/status/status.h"
#include "paramo/cluster.h"
#include "paramo/key_plan.h"
#include "worker/job/job_file.h"
#include "worker/model/sparse_model.h"

namespace paramo {

// The spec of a sparse model's table number `index`.
TableSpec TableSpecOf(const JobFile& job, const SparseTable& table,
                      size_t index);

// Gives `spec` the admission, expiry and row limit of the table that exists, so
// that they do not count as a difference.
void KeepRowLimits(const Table& table, TableSpec& spec);

// DeepFM's dense tables are tensors, so that they can be all-reduced.
// Life: call Create or Open once, before all else. Threads: any after that.
class ClusterTables {
 public:
  // Creates the tables that do not exist, and sets the job file's row limits.
  // Errors: of Cluster::CreateTable and Cluster::AlterTable.
  absl::Status Create(Cluster& cluster, const JobFile& job,
                      const std::vector<SparseTable>& tables);
  // Errors: NOT_FOUND; INVALID_ARGUMENT if a table has another shape.
  absl::Status Open(Cluster& cluster, const JobFile& job,
                    const std::vector<SparseTable>& tables);

  // The tensors among the first `count` tables.
  std::vector<Tensor> Tensors(size_t count) const;

  // Requires that the table is not a tensor.
  const Table& table(size_t index) const {
    return std::get<Table>(tables_[index]);
  }

  // Routes the step's keys for each table that is not a tensor. Unless `model`
  // is null, the model puts its keys into the order of those plans.
  std::vector<std::optional<KeyPlan>> Plan(const SparseModel* model,
                                           SparseStep& step) const;

  // Appends the table's PullPart or PushPart, unless `values` is empty.
  template <typename Part>
  void AddPart(size_t table, const std::optional<KeyPlan>& plan,
               std::span<float> values, std::vector<Part>& parts) const {
    if (values.empty()) return;
    const std::span<float> floats(values.data(), values.size());
    parts.push_back(plan ? Part(*plan, floats)
                         : Part(std::get<Tensor>(tables_[table]), floats));
  }

  // Tells the servers which evicted rows to load for a coming step.
  void Announce(Cluster& cluster, const SparseStep& step) const;

  // Pulls current rows without waiting for a clock. Borrows this object.
  TrainedRows rows() const;

  // Returns the sorted keys of all rows of a table that is not a tensor.
  absl::StatusOr<std::vector<uint64_t>> FetchKeys(size_t table) const;

 private:
  template <typename T>
  absl::Status Add(Result<T> table, const TableSpec& spec);
  absl::StatusOr<std::vector<float>> Fetch(
      size_t index, std::span<const uint64_t> keys) const;
  absl::StatusOr<std::vector<uint64_t>> FetchExisting(
      const std::vector<uint64_t>& keys) const;

  std::vector<std::variant<Table, Tensor>> tables_;
  uint32_t staleness_ = 0;  // prefetch.staleness
};

}  // namespace paramo
