#include "worker/data/formats/grouped_numbers.h"

#include <algorithm>
#include <span>

#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/strip.h"

namespace paramo {
namespace {

bool IsGrouped(absl::string_view cell) {
  absl::ConsumePrefix(&cell, "-");
  const size_t point = cell.find('.');
  return point >= 1 && point <= 3 && cell.size() == point + 4 &&
         cell[0] != '0' &&
         std::ranges::count_if(cell, absl::ascii_isdigit) ==
             std::ssize(cell) - 1;
}

}  // namespace

void GroupedNumbers::Observe(std::span<const absl::string_view> cells,
                             size_t line) {
  for (size_t field = 0; field < columns_.size(); ++field) {
    Column& column = columns_[field];
    if (column.has_fraction || !absl::StrContains(cells[field], '.')) continue;
    if (!IsGrouped(cells[field])) {
      column.has_fraction = true;
    } else if (column.found.cells++ == 0) {
      column.found.first_line = line;
    }
  }
}

void GroupedNumbers::Append(const GroupedNumbers& later) {
  for (size_t field = 0; field < columns_.size(); ++field) {
    auto& [found, has_fraction] = columns_[field];
    const Column& next = later.columns_[field];
    if (found.cells == 0) found.first_line = next.found.first_line;
    found.cells += next.found.cells;
    has_fraction |= next.has_fraction;
  }
}

GroupedNumbers::Found GroupedNumbers::Count() const {
  Found all;
  for (const auto& [found, has_fraction] : columns_) {
    if (has_fraction || found.cells == 0) continue;
    if (all.cells == 0 || found.first_line < all.first_line) {
      all.first_line = found.first_line;
    }
    all.cells += found.cells;
  }
  return all;
}

}  // namespace paramo
