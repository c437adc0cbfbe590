// Converts the cells of a request to the features that training made of the
// same values (docs/serve/scoring.md).
#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "common/features/column_profile.h"
#include "common/model/model_schema.h"
#include "common/scoring/infer_request.h"
#include "common/scoring/known_rows.h"

namespace paramo::scoring {

// The error of a request that exceeds kValuesMax in its cells and items.
absl::Status TooManyCells();

// Some cells have several readings, such as `None`, which may be a null. The
// text as it was sent wins if it has a row. Borrows its arguments.
// Threads: one.
class CellReader {
 public:
  // `items_max` bounds the items of all cells together.
  CellReader(const ModelSchema& schema, KnownRows& rows, size_t items_max);

  // Appends the features of row `row` of `input`, which is null for an absent
  // column. Only a multi-valued field may have rows of several elements.
  // Errors: INVALID_ARGUMENT, which names a remedy.
  absl::Status Read(uint32_t field, const InferInput* input, size_t row,
                    std::vector<Feature>& out);

 private:
  using Cell = std::span<const Element>;

  absl::Status ReadJson(Cell cell, std::vector<Feature>& out);
  absl::Status ReadJsonList(absl::string_view text, std::vector<Feature>& out);
  absl::Status ReadCell(Cell cell, std::vector<Feature>& out);
  absl::Status ReadLine(const Element& cell, std::vector<Feature>& out);
  absl::Status ReadNumber(const Element& cell, std::vector<Feature>& out);
  absl::Status ReadJoinedItems(const Element& cell, std::vector<Feature>& out);
  absl::Status ReadListCell(absl::string_view text, std::vector<Feature>& out);
  absl::Status ReadItems(Cell items, std::vector<Feature>& out);
  absl::Status AppendItem(const Element& item, std::vector<Feature>& out);

  absl::StatusOr<uint64_t> ChooseKey(const Element& element);
  uint64_t KeyOf(absl::string_view text) const;
  // The text has no padding, and is valid until the next call.
  absl::string_view TextOf(const Element& element);
  absl::Status SpendItems(size_t count);

  bool has(ColumnProfile::Trait trait) const {
    return profiles_[field_].has(trait);
  }
  bool is_multi_valued() const {
    return field_ >= format_.numeric.size() + format_.categorical.size();
  }

  const ExampleFormat& format_;
  const std::vector<uint64_t> keys_;           // by field
  const std::vector<ColumnProfile> profiles_;  // by field
  const std::vector<DateOrder> date_orders_;   // by numeric field
  const bool literal_;  // words such as NA were categories in training
  KnownRows& rows_;
  size_t items_left_;

  // The current cell.
  uint32_t field_ = 0;
  bool is_half_ = false;
  std::string text_;
};

}  // namespace paramo::scoring
