// What the readers of text formats share: their options and their output.
#pragma once

#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"

namespace paramo {

class LineReader;

enum class Scaling { kNone, kLog, kStandard };

// The keys of a job file's `data` map that say how to read examples
// (docs/data.md). Without feature columns, the format is LIBSVM.
struct ExampleFormat {
  std::string label = "label";
  std::vector<std::string> numeric;      // fields 0, 1, ...
  std::vector<std::string> categorical;  // the fields after those
  std::vector<std::string> columns;      // names for files without a header
  std::string delimiters = ",;\t|";      // candidates, tried in this order
  bool decimal_comma = false;
  std::string positive;  // the positive label; empty means the larger one
  Scaling scaling = Scaling::kNone;
  bool needs_label = true;  // false for prediction

  bool csv() const { return !numeric.empty() || !categorical.empty(); }
  size_t numeric_fields() const { return csv() ? numeric.size() : 1; }
  size_t fields() const { return numeric_fields() + categorical.size(); }
};

struct Feature {
  uint64_t key;
  float value;  // finite; 1 for a category
  uint32_t field;
};

struct Example {
  absl::string_view label;  // as written
  std::vector<Feature> features;
};

// Receives each example, and the reader that locates it for error messages.
// Both are valid during the call only. An error stops the reader.
using ExampleSink =
    std::function<absl::Status(const Example&, const LineReader&)>;

}  // namespace paramo
