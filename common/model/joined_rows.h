// The layout of DeepFM with one stored row for each key: the key's embedding,
// followed by its weight (docs/adr/0036-one-row-for-each-key.md). A step
// computes with joined rows in place (common/model/strided_rows.h).
#pragma once

#include <cstddef>
#include <span>
#include <vector>

#include "common/model/feature_model.h"
#include "common/model/sparse_tables.h"

namespace paramo {

// The joined table takes the index kWeightTable, and the tables after
// kEmbeddingTable move up by one.
inline constexpr char kJoinedTable[] = "key_rows";

// Returns the index of the stored table that holds the model's table `table`.
constexpr size_t JoinedIndexOf(size_t table) {
  if (table == kEmbeddingTable) return kWeightTable;
  return table > kEmbeddingTable ? table - 1 : table;
}

// Returns the stored tables of a DeepFM that computes with `tables`.
std::vector<SparseTable> JoinTables(std::vector<SparseTable> tables);

// Both functions overwrite their results.
// Shapes: joined [n, dim + 1]; weights [n]; embeddings [n, dim].
void SplitRows(std::span<const float> joined, size_t dim,
               std::vector<float>& weights, std::vector<float>& embeddings);
void JoinRows(std::span<const float> weights, std::span<const float> embeddings,
              std::span<float> joined);

// Presents the rows of JoinTables(`tables`) as rows of `tables`. A key without
// a row gets the weight zero, as it does with two tables. Threads: one.
TrainedRows SplitTrainedRows(TrainedRows stored,
                             const std::vector<SparseTable>& tables);

}  // namespace paramo
