// A row that a reader cannot turn into an example.
#pragma once

#include <cstddef>
#include <string>

namespace paramo {

enum class BadCause {
  kColumns,  // too few or too many cells
  kQuotes,
  kNumber,
  kLabel,
  kWeight,
  kFeature,   // a malformed list; in LIBSVM, no INDEX:VALUE or an index twice
  kEncoding,  // bytes of a text file that are not UTF-8
  kCount
};

struct BadRow {
  BadCause cause = BadCause::kColumns;
  std::string problem;  // without the place
  size_t column = 0;    // in bytes from 1, or 0 for the whole row
  std::string id = {};  // Example::id, if the row has its columns
};

// Follows the error about a bad row if the job allows none.
inline constexpr char kBadRowAdvice[] =
    ". If few rows are like this, set data.max_bad_rows in the job file to "
    "skip them";

}  // namespace paramo
