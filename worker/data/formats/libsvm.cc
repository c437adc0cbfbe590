#include "worker/data/formats/libsvm.h"

#include "absl/strings/match.h"
#include "common/features/libsvm_line.h"
#include "worker/data/files/line_reader.h"
#include "worker/data/formats/text_pieces.h"

namespace paramo {
namespace {

absl::Status ErrorInColumn(ParsedLines& parsed, size_t column,
                           absl::string_view problem) {
  parsed.error_column = column;
  return absl::InvalidArgumentError(problem);
}

// Borrows the reader.
class LibsvmParser final : public LinesParser {
 public:
  LibsvmParser(const LineReader& reader, bool needs_label)
      : reader_(reader), needs_label_(needs_label) {}

  absl::Status Parse(const TextLines& lines, ExamplePiece& examples,
                     ParsedLines& parsed) override {
    Example example;
    for (size_t line = lines.first; line < lines.end(); ++line) {
      parsed.error_line = line;
      LibsvmLine words(lines.line(line));
      const absl::string_view word = words.first_word();
      if (word.empty()) {
        parsed.counts.Add(
            needs_label_ ? Oddity::kBlankRow : Oddity::kUnscoredRow, reader_,
            line);
        continue;
      }
      if (word.find_first_of(",;") != absl::string_view::npos) {
        return ErrorInColumn(parsed, words.column(),
                             "expected one label, not " + Quoted(word) +
                                 "; for CSV, set data.format to csv");
      }
      if (needs_label_ && absl::StrContains(word, ':')) {
        return ErrorInColumn(parsed, words.column(),
                             "expected a label, not " + Quoted(word) +
                                 "; example weights are not read");
      }
      if (const absl::Status read = words.Read(example); !read.ok()) {
        return ErrorInColumn(parsed, words.column(), read.message());
      }
      examples.Add(example);
      parsed.example_lines.push_back(line);
    }
    return absl::OkStatus();
  }

 private:
  const LineReader& reader_;
  const bool needs_label_;
};

}  // namespace

absl::Status ReadLibsvm(LineReader& reader, const ExampleFormat& format,
                        const PieceSink& sink, RowCounts& counts) {
  const auto make_parser = [&] {
    return std::make_unique<LibsvmParser>(reader, format.needs_label);
  };
  return ReadTextPieces(reader, /*head=*/{}, {make_parser}, sink, counts);
}

}  // namespace paramo
