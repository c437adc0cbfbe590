// A sparse table of a reference run. As on a server, a row is created when
// training first uses its key.
#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "worker/model/sparse_model.h"
#include "worker/reference/reference_table.h"
#include "worker/step/stored/model_state.h"

namespace paramo {

// Threads: const methods from any; otherwise one at a time.
class KeyedTable {
 public:
  // Starts with the rows of table.keys, and with the trained rows of `start`.
  KeyedTable(const JobFile& job, const SparseTable& table, uint64_t seed,
             const TableState& start);

  // Returns the rows [keys, dim] of distinct keys, and creates missing rows.
  // The result is valid until the next call.
  std::span<const float> Select(std::span<const uint64_t> keys);
  // As in ReferenceTable, for the selected rows.
  void Contribute(float weight, std::span<const float> gradients) {
    table_.Contribute(weight, selected_, gradients);
  }
  void Close(uint64_t clock) { table_.Close(clock); }

  bool Has(uint64_t key) const { return numbers_.contains(key); }
  // Returns rows [keys, dim], with zeros for a key that has no row.
  std::vector<float> Read(std::span<const uint64_t> keys) const;

  // Returns all rows. They are in the order of table.keys if the model lists
  // its keys, and otherwise in ascending order of keys.
  TableState Finish() &&;

 private:
  const size_t dim_;
  const float uniform_;
  const uint64_t seed_;
  const bool lists_keys_;
  const Threads threads_;
  ReferenceTable table_;
  absl::flat_hash_map<uint64_t, uint32_t> numbers_;  // of rows, by key
  std::vector<uint32_t> selected_;                   // row numbers
  std::vector<float> selected_rows_;
  // Of the rows that it started with, if they had any. Training sets 0.
  std::vector<uint64_t> last_uses_;
};

}  // namespace paramo
