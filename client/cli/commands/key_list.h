// The keys of `paramo table erase`, as flags and files spell them.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"

namespace paramo::cli {

struct KeyList {
  // Adds one key, or with `column` one value. A negative number is the key with
  // the same 64 bits, as in an int64 tensor.
  // Errors: INVALID_ARGUMENT
  absl::Status Add(absl::string_view text);

  // Adds each line of UTF-8 text that is not blank. It refuses what looks like
  // a table, because a misread value would stay in the model unnoticed. Errors:
  // INVALID_ARGUMENT, with the line; also if all lines are blank
  absl::Status AddLines(absl::string_view text);

  std::string column = {};
  std::vector<uint64_t> keys = {};       // without `column`
  std::vector<std::string> values = {};  // with `column`
};

}  // namespace paramo::cli
