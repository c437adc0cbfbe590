#include "worker/data/formats/libsvm.h"

#include <cmath>

#include <algorithm>
#include "absl/strings/match.h"
#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "worker/data/files/line_reader.h"
#include "worker/data/formats/cell_values.h"
#include "worker/data/formats/text_pieces.h"

namespace paramo {
namespace {

bool SeparatesWords(char c) { return c == ' ' || c == '\t'; }

// Walks over the words of one line.
class Words {
 public:
  explicit Words(absl::string_view line)
      : line_(line.substr(0, line.find('#'))) {}

  // The next word; empty at the end of the line or before a comment.
  absl::string_view Next() {
    while (end_ < line_.size() && SeparatesWords(line_[end_])) ++end_;
    begin_ = end_;
    while (end_ < line_.size() && !SeparatesWords(line_[end_])) ++end_;
    return line_.substr(begin_, end_ - begin_);
  }
  size_t column() const { return begin_ + 1; }  // of the last word

 private:
  const absl::string_view line_;
  size_t begin_ = 0;
  size_t end_ = 0;
};

absl::Status ErrorInColumn(ParsedLines& parsed, size_t column,
                           absl::string_view problem) {
  parsed.error_column = column;
  return absl::InvalidArgumentError(problem);
}

absl::Status ReadFeature(ParsedLines& parsed, const Words& words,
                         absl::string_view word, std::vector<Feature>& out) {
  const size_t colon = word.find(':');
  uint64_t feature = 0;
  float value = 0;
  if (colon == absl::string_view::npos ||
      !absl::SimpleAtoi(word.substr(0, colon), &feature)) {
    return ErrorInColumn(
        parsed, words.column(),
        absl::StrCat("expected INDEX:VALUE, such as 7:0.5, not ",
                     Quoted(word)));
  }
  const absl::string_view number = word.substr(colon + 1);
  if (!ParseCount(number, value) &&
      (!absl::SimpleAtof(number, &value) || !std::isfinite(value))) {
    return ErrorInColumn(parsed, words.column() + colon + 1,
                         Quoted(number) + " is not a finite number");
  }
  out.push_back({feature, value, 0});
  return absl::OkStatus();
}

// `word` is the first word of the line.
absl::Status ReadLine(ParsedLines& parsed, Words& words, absl::string_view word,
                      Example& example) {
  std::vector<Feature>& features = example.features;
  features.clear();
  if (!absl::StrContains(word, ':')) {
    example.label = word;
    word = words.Next();
  }
  if (absl::StartsWith(word, "qid:")) word = words.Next();
  for (; !word.empty(); word = words.Next()) {
    PARAMO_RETURN_IF_ERROR(ReadFeature(parsed, words, word, features));
  }
  if (!std::ranges::is_sorted(features, {}, &Feature::key)) {
    std::ranges::sort(features, {}, &Feature::key);
  }
  const auto twice = std::ranges::adjacent_find(features, {}, &Feature::key);
  if (twice == features.end()) return absl::OkStatus();
  return absl::InvalidArgumentError(
      absl::StrCat("index ", twice->key, " occurs twice"));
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
      Words words(lines.line(line));
      const absl::string_view word = words.Next();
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
      example.label = {};
      PARAMO_RETURN_IF_ERROR(ReadLine(parsed, words, word, example));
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

absl::Status ParseLibsvmFeatures(absl::string_view line,
                                 std::vector<Feature>& features) {
  Words words(line);
  ParsedLines parsed;
  Example example;
  PARAMO_RETURN_IF_ERROR(ReadLine(parsed, words, words.Next(), example));
  if (example.label.find_first_of(",;") != absl::string_view::npos) {
    return absl::InvalidArgumentError(
        "expected INDEX:VALUE, such as 7:0.5, not " + Quoted(example.label));
  }
  features = std::move(example.features);
  return absl::OkStatus();
}

}  // namespace paramo
