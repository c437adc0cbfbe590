#include "common/features/libsvm_line.h"

#include <algorithm>
#include <cmath>
#include <cstdint>
#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/features/cell_values.h"
#include "common/text/unicode.h"

namespace paramo {
namespace {

bool SeparatesWords(char c) { return c == ' ' || c == '\t'; }

// Returns advice if `line`, whose `word` is no feature, has a related format.
const char* NameOtherFormat(absl::string_view word, absl::string_view line) {
  if (absl::StrContains(line, '|')) {
    return "; the line looks like the format of Vowpal Wabbit, which is not "
           "read. Convert it to CSV or Parquet, with a multi-valued column for "
           "each namespace";
  }
  if (std::ranges::count(word, ':') == 2) {
    return "; the line looks like FIELD:INDEX:VALUE of libffm, which is not "
           "read. Remove each FIELD: to get LIBSVM, or convert it to CSV with "
           "a column for each field";
  }
  return "";
}

absl::Status NotAFeature(absl::string_view word, absl::string_view line) {
  return absl::InvalidArgumentError(
      absl::StrCat("expected INDEX:VALUE, such as 7:0.5, not ", Quoted(word),
                   NameOtherFormat(word, line)));
}

}  // namespace

LibsvmLine::LibsvmLine(absl::string_view line)
    : line_(line.substr(0, line.find('#'))), first_word_(NextWord()) {}

absl::Status LibsvmLine::Read(Example& example) {
  std::vector<Feature>& features = example.features;
  features.clear();
  example.label = {};
  absl::string_view word = first_word_;
  if (!absl::StrContains(word, ':')) {
    example.label = word;
    word = NextWord();
  }
  if (absl::StartsWith(word, "qid:")) word = NextWord();
  for (; !word.empty(); word = NextWord()) {
    PARAMO_RETURN_IF_ERROR(ReadFeature(word, features));
  }
  if (!std::ranges::is_sorted(features, {}, &Feature::key)) {
    std::ranges::sort(features, {}, &Feature::key);
  }
  const auto twice = std::ranges::adjacent_find(features, {}, &Feature::key);
  if (twice == features.end()) return absl::OkStatus();
  column_ = 0;
  return absl::InvalidArgumentError(
      absl::StrCat("index ", twice->key, " occurs twice"));
}

// Returns an empty word at the end of the line.
absl::string_view LibsvmLine::NextWord() {
  while (end_ < line_.size() && SeparatesWords(line_[end_])) ++end_;
  const size_t begin = end_;
  while (end_ < line_.size() && !SeparatesWords(line_[end_])) ++end_;
  column_ = begin + 1;
  return line_.substr(begin, end_ - begin);
}

absl::Status LibsvmLine::ReadFeature(absl::string_view word,
                                     std::vector<Feature>& out) {
  const size_t colon = word.find(':');
  uint64_t feature = 0;
  float value = 0;
  if (colon == absl::string_view::npos ||
      !absl::SimpleAtoi(word.substr(0, colon), &feature)) {
    return NotAFeature(word, line_);
  }
  const absl::string_view number = word.substr(colon + 1);
  if (!ParseCount(number, value) &&
      (!absl::SimpleAtof(number, &value) || !std::isfinite(value))) {
    if (absl::StrContains(number, ':')) return NotAFeature(word, line_);
    has_bad_number_ = true;
    column_ += colon + 1;
    return absl::InvalidArgumentError(Quoted(number) +
                                      " is not a finite number");
  }
  out.push_back({feature, value, 0});
  return absl::OkStatus();
}

absl::Status ParseLibsvmFeatures(absl::string_view line,
                                 std::vector<Feature>& features) {
  Example example;
  PARAMO_RETURN_IF_ERROR(LibsvmLine(line).Read(example));
  if (example.label.find_first_of(",;") != absl::string_view::npos) {
    return NotAFeature(example.label, line);
  }
  features = std::move(example.features);
  return absl::OkStatus();
}

}  // namespace paramo
