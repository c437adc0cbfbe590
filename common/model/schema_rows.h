// The layout of the table PREFIX.schema (docs/formats/model.md), and its reader
// for clusters and published versions.
#pragma once

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "common/model/model_schema.h"

namespace paramo::schema_rows {

inline constexpr uint32_t kDim = 1024;

// The table's keys are an area in the upper half and a row in the lower half.
// Row 0 of the header is {the text area in use, its floats / kDim}. The header
// is written last, so a writer may die at any point.
enum Area : uint64_t {
  kHeaderArea,
  kFirstText,
  kSecondText,
  kUnseenArea,
  kProfileArea
};

// Returns the contents of kProfileArea, which are not part of the text.
std::vector<float> PackProfiles(const ModelSchema& schema);

// Returns the keys of the rows that hold the first `floats` of an area.
std::vector<uint64_t> AreaKeys(uint64_t area, size_t floats);

// Returns the rows [keys, kDim], with zeros for a key without a row.
using Reader = std::function<absl::StatusOr<std::vector<float>>(
    const std::vector<uint64_t>& keys)>;

// Errors of the functions below: DATA_LOSS; those of `read`.
absl::StatusOr<std::vector<float>> ReadArea(const Reader& read, uint64_t area,
                                            size_t floats);
// Returns an empty text if the table has no schema.
absl::StatusOr<std::string> ReadText(const Reader& read);
// Also has the errors of DecodeSchema.
absl::StatusOr<std::optional<ModelSchema>> ReadSchema(const Reader& read);

}  // namespace paramo::schema_rows
