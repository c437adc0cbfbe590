#include "common/scoring/request_examples.h"

#include <algorithm>
#include <cmath>
#include <limits>
#include <type_traits>

#include "absl/container/flat_hash_map.h"
#include "absl/strings/ascii.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/status.h"
#include "common/features/cell_values.h"
#include "common/features/float_text.h"
#include "common/features/libsvm_line.h"
#include "common/model/unseen_values.h"
#include "common/scoring/limits.h"
#include "common/text/feature_key.h"
#include "common/text/unicode.h"

namespace paramo::scoring {
namespace {

absl::Status TooManyCells() {
  return absl::InvalidArgumentError(
      absl::StrCat("the examples have more than ", kValuesMax,
                   " cells and items; send fewer examples at once"));
}

std::string FoldName(absl::string_view name) {
  return absl::AsciiStrToLower(StripPadding(NormalizeText(name)));
}

// Returns the input of each field, or null for a column that may be absent. As
// in a file, an exact name is preferred to a name that differs in case.
absl::StatusOr<std::vector<const InferInput*>> LocateInputs(
    const InferRequest& request, const ExampleFormat& format) {
  absl::flat_hash_map<std::string, std::vector<const InferInput*>> by_name;
  for (const InferInput& input : request.inputs) {
    by_name[FoldName(input.name)].push_back(&input);
  }
  std::vector<const InferInput*> inputs;
  std::vector<std::string> absent;
  for (const std::string& name : InputNames(format)) {
    std::vector<const InferInput*> matches = by_name[FoldName(name)];
    if (matches.empty()) {
      absent.push_back(Quoted(name));
      matches.push_back(nullptr);
    } else if (matches.size() > 1) {
      std::erase_if(matches, [&](auto* input) { return input->name != name; });
    }
    if (matches.size() != 1) {
      return absl::InvalidArgumentError(
          "the request has more than one input for column " + Quoted(name));
    }
    inputs.push_back(matches[0]);
  }
  const bool has_some = absent.size() < inputs.size();
  if (absent.empty() || (format.absent_is_missing && has_some)) return inputs;
  return absl::InvalidArgumentError(absl::StrCat(
      "the request has no input for column", absent.size() > 1 ? "s " : " ",
      Readable(absl::StrJoin(absent, ", "), 1000)));
}

// Checks the shapes, and returns the size of their first dimension.
absl::StatusOr<size_t> CountExamples(
    const std::vector<const InferInput*>& inputs, const ExampleFormat& format) {
  const InferInput* first = nullptr;
  size_t count = 0;
  for (size_t field = 0; field < inputs.size(); ++field) {
    if (inputs[field] == nullptr) continue;
    const auto& [name, shape, elements] = *inputs[field];
    const bool takes_lists =
        field + format.multi_valued.size() >= inputs.size();
    if (shape.size() != 1 &&
        (shape.size() != 2 || (shape[1] != 1 && !takes_lists))) {
      return absl::InvalidArgumentError(
          absl::StrCat("input ", Quoted(name), " has the shape [",
                       Readable(absl::StrJoin(shape, ", "), 60),
                       "]; expected [examples] or ",
                       takes_lists ? "[examples, items]" : "[examples, 1]"));
    }
    if (first == nullptr) first = inputs[field];
    count = first->shape[0];
    if (shape[0] == count) continue;
    return absl::InvalidArgumentError(absl::StrCat(
        "input ", Quoted(name), " has ", shape[0], " examples, but input ",
        Quoted(first->name), " has ", count));
  }
  if (count <= kExamplesMax) return count;
  return absl::InvalidArgumentError(absl::StrCat(
      "the request has ", count, " examples; the limit is ", kExamplesMax));
}

// Converts the cells of one request. Borrows the format.
class CellReader {
 public:
  CellReader(const ExampleFormat& format, size_t items_max)
      : format_(format), items_left_(items_max) {}

  // `cell` has one element, unless the field is multi-valued.
  absl::Status Read(uint32_t field, absl::Span<const Element> cell,
                    ExampleFeatures& out) {
    if (!format_.csv()) return ReadLine(cell[0], out);
    if (field < format_.numeric.size()) return ReadNumber(field, cell[0], out);
    if (field >= format_.numeric.size() + format_.categorical.size()) {
      return ReadItems(field, cell, out);
    }
    out.push_back(CategoryOf(field, TextOf(cell[0])));
    return absl::OkStatus();
  }

 private:
  absl::Status ReadLine(const Element& cell, ExampleFeatures& out) {
    const auto* line = std::get_if<std::string>(&cell);
    if (line == nullptr) {
      return absl::InvalidArgumentError("expected a line such as `3:1 7:0.5`");
    }
    PARAMO_RETURN_IF_ERROR(SpendItems(std::ranges::count(*line, ':')));
    return ParseLibsvmFeatures(*line, out);
  }

  absl::Status ReadNumber(uint32_t field, const Element& cell,
                          ExampleFeatures& out) {
    const double number = NumberOf(cell);
    if (std::isnan(number)) return absl::OkStatus();
    if (std::abs(number) > std::numeric_limits<float>::max()) {
      return absl::InvalidArgumentError(Quoted(TextOf(cell)) +
                                        " is not a finite 32-bit number");
    }
    out.push_back({keys_[field], static_cast<float>(number), field});
    return absl::OkStatus();
  }

  absl::Status ReadItems(uint32_t field, absl::Span<const Element> cell,
                         ExampleFeatures& out) {
    if (cell.size() == 1) {
      const absl::string_view text = TextOf(cell[0]);
      PARAMO_RETURN_IF_ERROR(
          SpendItems(std::ranges::count(text, format_.separator[0])));
      AppendItems(text, keys_[field], field, format_, out, literal_);
      return absl::OkStatus();
    }
    PARAMO_RETURN_IF_ERROR(SpendItems(cell.size()));
    const size_t first = out.size();
    for (const Element& item : cell) {
      const absl::string_view text = TextOf(item);
      if (!IsMissingCell(text, literal_))
        out.push_back(CategoryOf(field, text));
    }
    SortItems(first, out);
    return absl::OkStatus();
  }

  Feature CategoryOf(uint32_t field, absl::string_view text) const {
    return {CellKey(keys_[field], text, format_.key_version, literal_), 1,
            field};
  }

  // Returns NaN for a missing value, and infinity for a malformed value.
  double NumberOf(const Element& element) {
    const auto convert = [&]<typename T>(const T& value) -> double {
      if constexpr (std::is_arithmetic_v<T>) {
        return static_cast<double>(value);
      } else {
        const absl::string_view text = TextOf(element);
        float number = 0;
        if (ParseNumberCell(text, format_.decimal_comma, number)) return number;
        return IsMissingValue(text) ? NAN : INFINITY;
      }
    };
    return std::visit(convert, element);
  }

  // The text has no padding, and is valid until the next call.
  absl::string_view TextOf(const Element& element) {
    const auto convert = [&]<typename T>(const T& value) -> absl::string_view {
      if constexpr (std::is_same_v<T, std::string>) {
        return StripPadding(value);
      } else if constexpr (std::is_same_v<T, bool>) {
        return value ? "true" : "false";
      } else if constexpr (std::is_integral_v<T>) {
        return text_ = absl::StrCat(value);
      } else if constexpr (std::is_floating_point_v<T>) {
        if (std::isnan(value)) return "";
        return text_ = value == 0 ? "0" : FloatText(value);
      } else {
        return "";
      }
    };
    return std::visit(convert, element);
  }

  absl::Status SpendItems(size_t count) {
    if (count > items_left_) return TooManyCells();
    items_left_ -= count;
    return absl::OkStatus();
  }

  const ExampleFormat& format_;
  const std::vector<uint64_t> keys_ = ComputeColumnKeys(format_);
  // Words such as NA mean what they meant in the training data.
  const bool literal_ = format_.parquet && format_.reading_version >= 2;
  size_t items_left_;
  std::string text_;
};

}  // namespace

std::vector<std::string> InputNames(const ExampleFormat& format) {
  if (format.csv()) return FieldNames(format);
  return {"features"};
}

absl::StatusOr<std::vector<ExampleFeatures>> ReadRequestExamples(
    const InferRequest& request, const ExampleFormat& format) {
  PARAMO_ASSIGN_OR_RETURN(const auto inputs, LocateInputs(request, format));
  PARAMO_ASSIGN_OR_RETURN(const size_t count, CountExamples(inputs, format));
  if (count * inputs.size() > kValuesMax) return TooManyCells();
  CellReader reader(format, kValuesMax - count * inputs.size());
  const Element missing;
  std::vector<ExampleFeatures> examples(count);
  for (size_t e = 0; e < count; ++e) {
    examples[e].reserve(inputs.size());
    for (uint32_t field = 0; field < inputs.size(); ++field) {
      absl::Span<const Element> cell(&missing, 1);
      if (const InferInput* input = inputs[field]) {
        const size_t width = input->shape.size() == 1 ? 1 : input->shape[1];
        cell = absl::MakeConstSpan(input->elements).subspan(e * width, width);
      }
      const absl::Status read = reader.Read(field, cell, examples[e]);
      if (read.ok()) continue;
      return Annotate(read,
                      absl::StrCat("column ", Quoted(InputNames(format)[field]),
                                   ", example ", e));
    }
  }
  return examples;
}

}  // namespace paramo::scoring
