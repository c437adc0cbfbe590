// A category is hashed as text, and the tools that write data files spell some
// values differently. This file lists the spellings of one value.
#pragma once

#include <string>
#include <vector>

#include "absl/strings/string_view.h"
#include "common/features/column_profile.h"
#include "common/scoring/infer_request.h"

namespace paramo::scoring {

struct SpellingOptions {
  ColumnProfile column;
  bool is_typed = false;  // the model read Parquet's types, and not text
  bool is_half = false;   // a float was sent as FP16
};

// Returns the texts that a training file may have had for `element` besides its
// usual `text`, the most likely first. Most elements have none. The result may
// contain `text` too.
std::vector<std::string> OtherSpellings(const Element& element,
                                        absl::string_view text,
                                        SpellingOptions options);

}  // namespace paramo::scoring
