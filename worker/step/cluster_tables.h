// The tables of a sparse model on a cluster.
#pragma once

#include <span>
#include <variant>
#include <vector>

#include "absl/status/status.h"
#include "paramo/cluster.h"
#include "worker/job/job_file.h"
#include "worker/model/sparse_model.h"

namespace paramo {

// The spec of a sparse model's table number `index`.
TableSpec TableSpecOf(const JobFile& job, const SparseTable& table,
                      size_t index);

// DeepFM's dense tables are tensors, so that they can be all-reduced.
// Life: call Create or Open once, before all else. Threads: one at a time.
class ClusterTables {
 public:
  // Creates the tables that do not exist. Errors: of Cluster::CreateTable.
  absl::Status Create(Cluster& cluster, const JobFile& job,
                      const std::vector<SparseTable>& tables);
  // Errors: NOT_FOUND; INVALID_ARGUMENT if a table has another shape.
  absl::Status Open(Cluster& cluster, const JobFile& job,
                    const std::vector<SparseTable>& tables);

  // The tensors among the first `count` tables.
  std::vector<Tensor> Tensors(size_t count) const;

  // Returns a PullPart or PushPart. For a tensor, `keys` must be all its keys.
  template <typename Part>
  Part MakePart(size_t table, std::span<const uint64_t> keys,
                std::span<float> values) const {
    const Tensor* tensor = std::get_if<Tensor>(&tables_[table]);
    return tensor != nullptr
               ? Part(*tensor, values)
               : Part(std::get<Table>(tables_[table]), keys, values);
  }

  // Announces the keys of the current step or of the next one.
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
};

}  // namespace paramo
