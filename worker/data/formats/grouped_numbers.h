// Recognizes columns whose points may separate thousands, as in 1.400.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "absl/strings/string_view.h"

namespace paramo {

// Threads: one.
class GroupedNumbers {
 public:
  struct Found {
    uint64_t cells = 0;
    size_t first_line = 0;
  };

  explicit GroupedNumbers(size_t numeric_fields) : columns_(numeric_fields) {}

  // Takes each row in turn. `cells` begins with those of the numeric fields.
  void Observe(std::span<const absl::string_view> cells, size_t line);

  // Adds what `later` observed in the rows that follow.
  void Append(const GroupedNumbers& later);

  // Returns the cells with a point, in the columns where every point could
  // separate thousands.
  Found Count() const;

 private:
  struct Column {
    Found found;
    bool has_fraction = false;
  };
  std::vector<Column> columns_;
};

}  // namespace paramo
