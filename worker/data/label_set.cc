#include "worker/data/label_set.h"

#include <algorithm>
#include <optional>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/data/files/line_reader.h"
#include "worker/data/formats/bad_row.h"
#include "worker/data/formats/label_check.h"
#include "worker/data/split/training_summary.h"

namespace paramo {

absl::StatusOr<Label> LabelSet::Add(absl::string_view text,
                                    const Position& reader) {
  if (!numeric()) {
    PARAMO_ASSIGN_OR_RETURN(const uint8_t id, FindId(text, reader));
    return Label{id};
  }
  const std::optional<float> target = ParseTarget(text, format_);
  if (!target.has_value()) {
    return reader.Error(ExplainBadTarget(text, format_) + kBadRowAdvice);
  }
  // As floats, so that a float32 column of Parquet agrees with its text.
  return Label{format_.threshold.has_value() &&
                   *target >= static_cast<float>(*format_.threshold),
               *target};
}

// A refused label is not kept, so that it is refused again.
absl::StatusOr<uint8_t> LabelSet::FindId(absl::string_view text,
                                         const Position& reader) {
  for (size_t id = 0; id < texts_.size(); ++id) {
    if (texts_[id] == text) return id;
  }
  const LabelValue value = ParseLabel(text);
  const size_t id = std::ranges::find(values_, value) - values_.begin();
  if (id < values_.size()) return id;
  // LIBSVM files may mix -1 and 0 for the negative class.
  if (id >= 2 && (format_.csv() || !IsUsualClass(value) ||
                  !std::ranges::all_of(values_, IsUsualClass))) {
    return reader.Error(ExplainThirdLabel(text));
  }
  if (std::holds_alternative<std::string>(value) && format_.positive.empty()) {
    return reader.Error(absl::StrCat(
        "the label is ", Quoted(text),
        "; for text labels, name the positive one in data.positive",
        kBadRowAdvice));
  }
  values_.push_back(value);
  texts_.emplace_back(text);
  if (id >= 2) {
    LogWarning(
        "%s:%d: found three labels (%s); the two that are not the "
        "positive label form one class",
        reader.path(), reader.line(), List());
  }
  return id;
}

std::string LabelSet::ExplainThirdLabel(absl::string_view text) const {
  const LabelValue value = ParseLabel(text);
  const auto is_number = [](const LabelValue& label) {
    return std::holds_alternative<double>(label);
  };
  const bool all_numbers =
      is_number(value) && std::ranges::all_of(values_, is_number);
  // LabelCheck then knows the classes without further keys.
  const bool is_stray =
      std::ranges::all_of(values_, IsUsualClass) && !IsUsualClass(value);
  return absl::StrCat(
      "found the labels ", List(), ", ", Quoted(text),
      ", but the model has two classes", all_numbers ? kNumericLabelAdvice : "",
      is_stray ? kBadRowAdvice
               : ". To skip the rows of other classes, set data.positive, "
                 "data.negative and data.max_bad_rows in the job file");
}

absl::StatusOr<uint8_t> LabelSet::Positive() const {
  if (numeric()) return 1;
  if (format_.earlier != nullptr && texts_.size() == 1 &&
      IsSameLabel(texts_[0], format_.earlier->labels.negative)) {
    return 1;
  }
  const auto found =
      format_.positive.empty()
          ? std::ranges::max_element(values_)
          : std::ranges::find(values_, ParseLabel(format_.positive));
  if (found == values_.end()) {
    return absl::InvalidArgumentError(
        absl::StrCat("data.positive is ", Quoted(format_.positive),
                     ", but the labels are ", List()));
  }
  const size_t id = found - values_.begin();
  LogInfo("the positive label is %s", Quoted(texts_[id]));
  return id;
}

absl::StatusOr<uint8_t> LabelSet::PositiveOfPart() const {
  if (numeric()) return 1;
  const bool named = !format_.positive.empty();
  const LabelValue positive =
      named ? ParseLabel(format_.positive) : LabelValue(1.0);
  const size_t id = std::ranges::find(values_, positive) - values_.begin();
  if (named) return values_.size() == 1 ? id : Positive();
  for (const LabelValue& value : values_) {
    if (IsUsualClass(value)) continue;
    return absl::InvalidArgumentError(
        absl::StrCat("the labels are ", List(),
                     "; name the positive one in data.positive at every site"));
  }
  return id;
}

LabelNames LabelSet::Names(uint8_t positive) const {
  LabelNames names;
  for (size_t id = texts_.size(); id-- > 0;) {
    (id == positive ? names.positive : names.negative) = texts_[id];
  }
  return names;
}

std::string LabelSet::List() const {
  std::string list;
  for (const std::string& text : texts_) {
    absl::StrAppend(&list, list.empty() ? "" : ", ", Quoted(text));
  }
  return list;
}

}  // namespace paramo
