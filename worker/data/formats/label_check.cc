#include "worker/data/formats/label_check.h"

#include <algorithm>
#include <cmath>
#include <limits>

#include "absl/strings/match.h"
#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "common/text/unicode.h"

namespace paramo {

bool IsUsualClass(const LabelValue& value) {
  return value == LabelValue(1.0) || value == LabelValue(0.0) ||
         value == LabelValue(-1.0);
}

std::optional<float> ParseTarget(absl::string_view text,
                                 const ExampleFormat& format) {
  std::string digits(text);
  if (format.decimal_comma) std::ranges::replace(digits, ',', '.');
  double number = 0;
  if (!absl::SimpleAtod(digits, &number) ||
      !(std::abs(number) <= std::numeric_limits<float>::max())) {
    return std::nullopt;
  }
  return static_cast<float>(number);
}

std::string ExplainBadTarget(absl::string_view text,
                             const ExampleFormat& format) {
  return absl::StrCat(
      "the label is ", Quoted(text), ", but ",
      format.regression ? "regression" : "data.threshold", " needs a number",
      absl::StrContains(text, ',') && format.csv() && !format.parquet
          ? "; remove thousands separators, and set data.decimal to the file's "
            "decimal mark (point or comma)"
          : "");
}

LabelCheck::LabelCheck(const ExampleFormat& format)
    : format_(format),
      is_active_(format.needs_label && (format.max_bad_rows.allows_any() ||
                                        !format.negative.empty())),
      is_numeric_(format.regression || format.threshold.has_value()),
      classes_({"0", "1", "-1"}) {
  if (!format.negative.empty()) classes_ = {format.negative, format.positive};
  for (const std::string& name : classes_) values_.push_back(ParseLabel(name));
}

bool LabelCheck::IsValid(absl::string_view text) const {
  if (is_numeric_) return ParseTarget(text, format_).has_value();
  return std::ranges::contains(classes_, text) ||
         std::ranges::contains(values_, ParseLabel(text));
}

std::string LabelCheck::Explain(absl::string_view text) const {
  if (is_numeric_) return ExplainBadTarget(text, format_);
  const std::string subject = "the label is " + Quoted(text);
  if (!format_.negative.empty()) {
    return subject + ", which is neither data.positive nor data.negative";
  }
  const bool is_number = std::holds_alternative<double>(ParseLabel(text));
  return absl::StrCat(subject,
                      ", not 1, 0 or -1; name other classes in data.positive "
                      "and data.negative",
                      is_number ? kNumericLabelAdvice : "");
}

}  // namespace paramo
