// A logistic or deepfm model in memory, with all that further training needs.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "common/model/model_schema.h"

namespace paramo {

struct TableState {
  std::vector<uint64_t> keys;   // [n], ascending
  std::vector<float> values;    // [n, dim]
  std::vector<float> slots;     // [n, SlotFloats]
  std::vector<uint64_t> steps;  // [n], or empty for zeros
  // [n], as RowCounters::last_use, or empty for zeros, which mean now.
  std::vector<uint64_t> last_uses;
};

struct ModelState {
  std::optional<ModelSchema> schema;  // absent up to release 0.2.0
  std::vector<TableState> tables;     // as Tables() or StoredTables()
  std::string training_summary;       // of EncodeTrainingSummary, or empty
};

}  // namespace paramo
