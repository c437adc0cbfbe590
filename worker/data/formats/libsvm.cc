#include "worker/data/formats/libsvm.h"

#include <optional>
#include <string>
#include <utility>

#include "absl/strings/match.h"
#include "common/base/status.h"
#include "common/features/libsvm_line.h"
#include "worker/data/files/line_reader.h"
#include "worker/data/formats/label_check.h"
#include "worker/data/formats/text_encoding.h"
#include "worker/data/formats/text_pieces.h"

namespace paramo {
namespace {

// Borrows its arguments.
class LibsvmParser final : public LinesParser {
 public:
  LibsvmParser(const LineReader& reader, const ExampleFormat& format)
      : reader_(reader), format_(format), labels_(format) {}

  absl::Status Parse(const TextLines& lines, ExamplePiece& examples,
                     ParsedLines& parsed) override {
    Example example;
    for (size_t line = lines.first; line < lines.end(); ++line) {
      const absl::string_view text = lines.line(line);
      LibsvmLine words(text);
      if (words.first_word().empty()) {
        parsed.counts.Add(
            format_.needs_label ? Oddity::kBlankRow : Oddity::kUnscoredRow,
            reader_, line);
      } else if (std::optional<BadRow> bad = ParseLine(text, words, example)) {
        PARAMO_RETURN_IF_ERROR(parsed.Reject(line, *std::move(bad), format_));
      } else {
        examples.Add(example);
        parsed.example_lines.push_back(line);
      }
    }
    return absl::OkStatus();
  }

 private:
  std::optional<BadRow> ParseLine(absl::string_view text, LibsvmLine& words,
                                  Example& example) const {
    // A comment is never read.
    if (auto bad = CheckLineEncoding(text.substr(0, text.find('#'))))
      return bad;
    const absl::string_view word = words.first_word();
    const size_t column = words.column();
    if (word.find_first_of(",;") != absl::string_view::npos) {
      return BadRow{BadCause::kLabel,
                    "expected one label, not " + Quoted(word) +
                        "; for CSV, set data.format to csv",
                    column};
    }
    if (format_.needs_label && absl::StrContains(word, ':')) {
      return BadRow{BadCause::kLabel,
                    "expected a label, not " + Quoted(word) +
                        "; example weights are not read",
                    column};
    }
    if (const absl::Status read = words.Read(example); !read.ok()) {
      return BadRow{
          words.has_bad_number() ? BadCause::kNumber : BadCause::kFeature,
          std::string(read.message()), words.column()};
    }
    if (labels_.Accepts(example.label)) return std::nullopt;
    return BadRow{BadCause::kLabel, labels_.Explain(example.label), column};
  }

  const LineReader& reader_;
  const ExampleFormat& format_;
  const LabelCheck labels_;
};

}  // namespace

absl::Status ReadLibsvm(LineReader& reader, const ExampleFormat& format,
                        const PieceSink& sink, RowCounts& counts) {
  const auto make_parser = [&] {
    return std::make_unique<LibsvmParser>(reader, format);
  };
  return ReadTextPieces(reader, /*head=*/{}, {make_parser}, sink, counts);
}

}  // namespace paramo
