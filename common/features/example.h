// What the readers of examples share: their options and their output.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"

namespace paramo {

enum class Scaling { kNone, kLog, kStandard };

// What decides whether a row is held out.
enum class SplitRule {
  kOrder,      // its number in all data: federations, and some stored jobs
  kUndecided,  // the data chooses one of the next three
  kValues,
  kPlaceInFile,
  kId,
};

// Version 1 reads a Parquet value as its text in a CSV file. Version 2 keeps
// the meaning of its type. Version 3 reads lists, and limits the effect of
// outliers. Version 4 gives outliers their own keys, has provisional
// statistics, and limits the sum of a long list (docs/formats/model.md).
inline constexpr int kReadingVersion = 4;

// How a column writes the dates whose year comes last.
enum class DateOrder { kUnknown, kDayFirst, kMonthFirst };

// The bad rows that may be skipped. A job sets at most one member.
struct BadRowLimit {
  uint64_t rows = 0;
  double percent = 0;  // of all rows

  bool allows_any() const { return rows > 0 || percent > 0; }
};

// The keys of `data` that a job file sets, of those whose absence has a meaning
// of its own. A stated key overrules what the data suggests.
struct StatedKeys {
  bool scaling = false;
  bool separator = false;
  bool quote = false;
  bool decimal = false;
};

struct EarlierTraining;

// The keys of a job file's `data` map that say how to read examples
// (docs/train/data.md). Without feature columns, the format is LIBSVM.
struct ExampleFormat {
  std::string label = "label";
  std::vector<std::string> numeric;      // fields 0, 1, ...
  std::vector<std::string> categorical;  // the fields after those
  std::vector<std::string> columns;      // names for files without a header
  std::string delimiters = ",;\t|\x01";  // candidates, tried in this order
  bool decimal_comma = false;
  std::string positive;  // the positive label; empty means the larger one
  Scaling scaling = Scaling::kNone;
  bool needs_label = true;  // false for prediction

  bool parquet = false;
  char quote = '"';  // 0: no quoting
  char escape = 0;   // 0: a doubled quote is the only escape
  // Columns that hold several categories: a Parquet list, or text split at
  // `separator`. They are the last fields.
  std::vector<std::string> multi_valued;
  std::string separator = "|";
  std::string weight;       // the column of example weights, if any
  std::string id;           // the column to print beside each score, if any
  bool regression = false;  // the label is a number to predict
  std::optional<double> threshold;  // labels from this value on are positive
  bool count_keys = false;          // for model.l2
  int key_version = 2;              // see common/text/feature_key.h
  bool absent_is_missing = false;   // a file may lack feature columns
  bool detect_parquet = false;      // instead of following `parquet`
  bool weight_is_optional = false;  // a file without the column has weights 1
  std::string group;                // the column that groups the AUC, if any
  bool skips_group = false;         // the file has no held-out rows
  std::string negative;             // the other label; needs `positive`
  bool has_embeddings = false;      // as the model's kind
  BadRowLimit max_bad_rows;
  std::map<std::string, DateOrder> dates;  // by the name of a numeric column
  StatedKeys stated;

  // The rest comes from the model, not from the job file. The defaults are
  // those of a model that does not record them.
  int reading_version = 1;
  SplitRule split = SplitRule::kOrder;
  std::string split_id;  // a column that tells rows apart, if a file has it
  std::vector<std::string> added_columns;  // since the model's first run
  // Null for a new model. Shared by the copies of this format.
  std::shared_ptr<const EarlierTraining> earlier;
  // Set to read the data of a job that a release before 0.11.0 has started. It
  // may train on test files, and divides all Parquet files by their row groups.
  bool has_first_layout = false;

  // Whether the files have named columns.
  bool csv() const {
    return !numeric.empty() || !categorical.empty() || !multi_valued.empty();
  }
  bool reads_lists() const { return reading_version >= 3; }
  bool limits_outliers() const { return reading_version >= 3 && csv(); }
  bool records_reach() const { return reading_version >= 4 && csv(); }
  bool limits_lists() const {
    return reading_version >= 4 && has_embeddings && !multi_valued.empty();
  }
  bool reads_group() const {
    return needs_label && !group.empty() && !skips_group;
  }
  size_t numeric_fields() const { return csv() ? numeric.size() : 1; }
  size_t fields() const {
    return numeric_fields() + categorical.size() + multi_valued.size();
  }
};

// Follows the message about a feature column that a file lacks.
inline constexpr char kAbsentColumnAdvice[] =
    ". Correct the name or add the column. If only some files have the column, "
    "set `data.absent_columns: missing` in the job file";

struct Feature {
  uint64_t key;
  float value;  // finite; 1 for a category
  uint32_t field;
};

struct Example {
  absl::string_view label;  // as written
  std::vector<Feature> features;
  float weight = 1;      // finite and not negative
  absl::string_view id;  // as written; in training, the `split_id` column
  // Each field's cell as written. Empty for LIBSVM, and for Parquet in
  // training.
  std::vector<absl::string_view> cells = {};
  uint64_t group = 0;  // a hash of the `group` column; 0 if that is missing
};

// The place of an example in its file.
class Position {
 public:
  virtual ~Position() = default;

  virtual const std::string& path() const = 0;
  // From 1, or the row of a Parquet file. It may count from a block's start.
  virtual size_t line() const = 0;
  // Returns INVALID_ARGUMENT "file:line: problem".
  virtual absl::Status Error(absl::string_view problem) const = 0;
};

// Receives each example, and its position for error messages.
// Both are valid during the call only. An error stops the reader.
using ExampleSink =
    std::function<absl::Status(const Example&, const Position&)>;

}  // namespace paramo
