// Parses the lines of a text file on several threads, with the results and the
// errors that one pass from top to bottom would give.
#pragma once

#include <cstddef>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"
#include "worker/data/example_piece.h"
#include "worker/data/files/line_reader.h"
#include "worker/data/formats/row_report.h"

namespace paramo {

// Consecutive lines without their line breaks, numbered as by LineReader.
struct TextLines {
  void Append(absl::string_view line) {
    text.append(line.data(), line.size());
    offsets.push_back(text.size());
  }
  size_t end() const { return first + offsets.size() - 1; }
  absl::string_view line(size_t number) const {
    const size_t begin = offsets[number - first];
    return {text.data() + begin, offsets[number - first + 1] - begin};
  }

  size_t first = 1;
  bool last = false;  // no line follows
  std::string text;
  std::vector<size_t> offsets = {0};
};

// What a parser found in TextLines, besides the examples.
struct ParsedLines {
  struct BadLine {
    size_t line = 0;
    BadRow row;
  };

  // Lists `row` in `bad_lines`, or returns its error if `format` allows no bad
  // rows.
  absl::Status Reject(size_t line, BadRow row, const ExampleFormat& format);

  std::vector<size_t> example_lines;  // the last line of each example
  std::vector<BadLine> bad_lines;
  RowCounts counts;
  size_t open_row = 0;  // the first line of a row that needs more lines, or 0
  size_t error_line = 0;
  size_t error_column = 0;  // 0 if the error concerns a whole row
};

// The parser of one format. Each piece in progress has its own.
class LinesParser {
 public:
  virtual ~LinesParser() = default;

  // Adds the examples up to the first error. INVALID_ARGUMENT has no location;
  // `parsed` gets the location. Threads: any, beside the other parsers.
  virtual absl::Status Parse(const TextLines& lines, ExamplePiece& examples,
                             ParsedLines& parsed) = 0;

  // Runs the checks of the last Parse that depend on earlier rows. Called in
  // the order of the file.
  virtual void Review() {}
};

struct TextSyntax {
  std::function<std::unique_ptr<LinesParser>()> make_parser;
  char quote = 0;  // encloses values that may span lines
};

// Parses `head`, which has the lines that `reader` returned last if those are
// rows, and then the rest of `reader`.
// Errors: the first one in the file, from `reader`, the parser or `sink`.
absl::Status ReadTextPieces(LineReader& reader, TextLines head,
                            const TextSyntax& syntax, const PieceSink& sink,
                            RowCounts& counts);

}  // namespace paramo
