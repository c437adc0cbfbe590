// The tables of a sparse model, and the rows that one batch needs of each.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "absl/status/statusor.h"

namespace paramo {

// One table of a model. Within the model a row goes by its number, the place
// of its key in `keys`.
struct SparseTable {
  std::string name;  // "source"; kept in table PREFIX.source
  size_t dim = 0;
  float uniform = 0;           // rows start uniform in [-uniform, uniform)
  std::vector<uint64_t> keys;  // of all rows; empty if the data decides
  bool dense = false;          // every step uses all rows, keys 0, 1, ...
  // Selects the seed of the initial values in place of the table's own index.
  std::optional<size_t> seed_index = std::nullopt;
};

// What a batch needs of each table, in the order of the model's tables.
struct SparseStep {
  struct Part {
    std::vector<uint32_t> rows;  // row numbers, if the model uses them
    std::vector<uint64_t> keys;  // none twice
  };
  std::vector<Part> parts;
  // The model's own: which of the rows above each term of the loss uses.
  std::vector<uint32_t> terms;
  // A model that wraps another model keeps that model's step here.
  std::vector<SparseStep> wrapped = {};
};

// One buffer per table: the rows of a step [rows, dim] in its order, or all
// rows of the table [keys, dim].
using ConstRows = std::span<const std::span<const float>>;
using MutableRows = std::span<const std::span<float>>;

// Returns the current rows [keys, dim] of a table.
using RowSource = std::function<absl::StatusOr<std::vector<float>>(
    size_t table, const std::vector<uint64_t>& keys)>;

// The parameters of a model that is being evaluated.
struct TrainedRows {
  RowSource fetch;
  // Returns those of `keys` that have a row in the first table. If it is not
  // set, a row of zeros counts as missing.
  std::function<absl::StatusOr<std::vector<uint64_t>>(
      const std::vector<uint64_t>& keys)>
      existing = {};
  // By table, the values of dense tables that ExampleScorer need not fetch.
  std::vector<std::span<const float>> constant = {};
};

}  // namespace paramo
