#include "worker/data/formats/libsvm.h"

#include <cmath>

#include <algorithm>
#include "absl/strings/match.h"
#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "worker/data/files/line_reader.h"

namespace paramo {
namespace {

constexpr char kBlanks[] = " \t";

// Walks over the words of one line.
class Words {
 public:
  explicit Words(absl::string_view line)
      : line_(line.substr(0, line.find('#'))) {}

  // The next word; empty at the end of the line or before a comment.
  absl::string_view Next() {
    const size_t begin = line_.find_first_not_of(kBlanks, end_);
    if (begin == absl::string_view::npos) return {};
    begin_ = begin;
    end_ = std::min(line_.find_first_of(kBlanks, begin), line_.size());
    return line_.substr(begin_, end_ - begin_);
  }
  size_t column() const { return begin_ + 1; }  // of the last word

 private:
  const absl::string_view line_;
  size_t begin_ = 0;
  size_t end_ = 0;
};

absl::Status ReadFeature(const LineReader& reader, const Words& words,
                         absl::string_view word, std::vector<Feature>& out) {
  const size_t colon = word.find(':');
  uint64_t feature = 0;
  float value = 0;
  if (colon == absl::string_view::npos ||
      !absl::SimpleAtoi(word.substr(0, colon), &feature)) {
    return reader.Error(
        words.column(),
        absl::StrCat("expected INDEX:VALUE, such as 7:0.5, not ",
                     Quoted(word)));
  }
  if (!absl::SimpleAtof(word.substr(colon + 1), &value) ||
      !std::isfinite(value)) {
    return reader.Error(words.column() + colon + 1,
                        absl::StrCat(Quoted(word.substr(colon + 1)),
                                     " is not a finite number"));
  }
  out.push_back({feature, value, 0});
  return absl::OkStatus();
}

// `word` is the first word of the line.
absl::Status ReadLine(const LineReader& reader, Words& words,
                      absl::string_view word, Example& example) {
  std::vector<Feature>& features = example.features;
  features.clear();
  if (!absl::StrContains(word, ':')) {
    example.label = word;
    word = words.Next();
  }
  if (absl::StartsWith(word, "qid:")) word = words.Next();
  for (; !word.empty(); word = words.Next()) {
    PARAMO_RETURN_IF_ERROR(ReadFeature(reader, words, word, features));
  }
  std::ranges::sort(features, {}, &Feature::key);
  const auto twice = std::ranges::adjacent_find(features, {}, &Feature::key);
  if (twice == features.end()) return absl::OkStatus();
  return reader.Error(absl::StrCat("index ", twice->key, " occurs twice"));
}

}  // namespace

absl::Status ReadLibsvm(LineReader& reader, const ExampleFormat& format,
                        const ExampleSink& sink, RowCounts& counts) {
  Example example;
  for (absl::string_view line;;) {
    PARAMO_ASSIGN_OR_RETURN(const bool more, reader.Next(line));
    if (!more) return absl::OkStatus();
    Words words(line);
    const absl::string_view word = words.Next();
    if (word.empty()) {
      counts.Add(format.needs_label ? Oddity::kBlankRow : Oddity::kUnscoredRow,
                 reader, reader.line());
      continue;
    }
    if (word.find_first_of(",;") != absl::string_view::npos) {
      return reader.Error(words.column(),
                          "expected one label, not " + Quoted(word) +
                              "; for CSV, set data.format to csv");
    }
    if (format.needs_label && absl::StrContains(word, ':')) {
      return reader.Error(words.column(), "expected a label, not " +
                                              Quoted(word) +
                                              "; example weights are not read");
    }
    example.label = {};
    PARAMO_RETURN_IF_ERROR(ReadLine(reader, words, word, example));
    PARAMO_RETURN_IF_ERROR(sink(example, reader));
  }
}

}  // namespace paramo
