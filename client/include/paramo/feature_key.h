// The keys under which paramo-worker's models `logistic` and `deepfm` store the
// columns of a data file (docs/train/data.md).
#pragma once

#include <cstdint>
#include <string_view>

namespace paramo {
inline namespace sdk {

enum class KeyVersion {
  k1 = 1,  // in which `123.0` and `123` differ; see docs/formats/model.md
  k2 = 2,
};

// Returns the row of a numeric column in the table PREFIX.key_rows, or in
// PREFIX.weight and PREFIX.embedding. `column` is spelled as in the job file.
uint64_t FeatureKey(std::string_view column,
                    KeyVersion version = KeyVersion::k2);

// Returns the row of one value of a categorical or multi-valued column. `value`
// is written as in a CSV file; an empty one is the missing value. Every value
// has a key, whether or not the model has seen it.
//
//   const uint64_t key = FeatureKey("movie", "1210");
//
// Threads: any.
uint64_t FeatureKey(std::string_view column, std::string_view value,
                    KeyVersion version = KeyVersion::k2);

}  // namespace sdk
}  // namespace paramo
