// Finds the delimiter of a CSV file and the positions of the job's columns.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "common/features/example.h"
#include "worker/data/files/line_reader.h"

namespace paramo {

struct CsvLayout {
  char delimiter = ',';
  std::vector<std::string> names;  // of all columns of the file
  std::vector<size_t> fields;      // the column of each field
  std::optional<size_t> label;     // absent if no label is needed
  std::optional<size_t> weight;    // only with a label
  std::optional<size_t> id;        // ExampleFormat::id, or split_id
  std::optional<size_t> group;     // if ExampleFormat::reads_group
  // The columns after `names`, which folders in the file's path give. An
  // empty one stands for the columns that the file lacks.
  std::vector<std::string> folder_values;
  bool resembles_header = false;  // the first row is data but names a column
  size_t title_lines = 0;         // before the header
  size_t blank_lines = 0;         // before the header or the first row
  // If a file without a header starts with bad rows: all lines that were read.
  std::vector<std::string> first_lines;
};

// Reads up to the header, or up to the first row if format.columns is set and
// that row does not name the needed columns, and leaves that line in `line`.
// Returns nothing for a blank file.
// Errors: INVALID_ARGUMENT for a missing or duplicate column, and for a header
//         or a folder's value that is not UTF-8; those of `reader`.
absl::StatusOr<std::optional<CsvLayout>> FindCsvLayout(
    LineReader& reader, const ExampleFormat& format, absl::string_view& line);

// Follows the error of a range of a file that ends inside a quoted value.
inline constexpr char kCutValueAdvice[] =
    ". If the value holds lines that look like rows, compress the file, so "
    "that it is read whole";

// Advice for a row whose quotes do not parse.
inline constexpr char kQuotingAdvice[] =
    "; write an inner quote as \"\", or set `data.escape: '\\'` if a backslash "
    "escapes it, or `data.quote: none` if quotes are ordinary text";

}  // namespace paramo
