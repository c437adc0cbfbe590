// Recognizes the rows of totals that spreadsheets add to a table.
#pragma once

#include <cstdint>
#include <vector>

#include "absl/strings/string_view.h"
#include "absl/types/span.h"
#include "worker/data/example.h"

namespace paramo {

// Threads: one.
class TotalRows {
 public:
  explicit TotalRows(size_t numeric_fields) : sums_(numeric_fields) {}

  // Takes each row in turn. Returns whether it starts with a word such as
  // "Total", or has the sum of a column above it and an empty cell.
  bool Observe(absl::Span<const absl::string_view> cells,
               absl::Span<const Feature> features);

 private:
  struct Sum {
    double value = 0;
    double largest = 0;
  };
  std::vector<Sum> sums_;  // by field
};

}  // namespace paramo
