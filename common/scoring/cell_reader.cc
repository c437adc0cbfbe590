#include "common/scoring/cell_reader.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <limits>
#include <type_traits>
#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "common/base/slice.h"
#include "common/base/status.h"
#include "common/features/cell_literals.h"
#include "common/features/cell_values.h"
#include "common/features/date_cells.h"
#include "common/features/float_text.h"
#include "common/features/libsvm_line.h"
#include "common/features/list_cells.h"
#include "common/scoring/limits.h"
#include "common/scoring/spellings.h"
#include "common/text/feature_key.h"
#include "common/text/rounded_ids.h"
#include "common/text/unicode.h"

namespace paramo::scoring {
namespace {

absl::Status BadCell(const auto&... parts) {
  return absl::InvalidArgumentError(absl::StrCat(parts...));
}

absl::Status BadList(const absl::Status& cause) {
  return BadCell("the list cannot be read, because ", cause.message(),
                 "; send it as JSON with the items as strings, or send a "
                 "tensor of the shape [examples, items]");
}

bool IsNullWord(absl::string_view text) {
  return std::ranges::contains(kNullWords, text);
}

bool MayBeRoundedInteger(const Element& element) {
  const auto* value = std::get_if<double>(&element);
  return value != nullptr && MayBeRoundedId(*value);
}

}  // namespace

absl::Status TooManyCells() {
  return BadCell("the examples have more than ", kValuesMax,
                 " cells and items; send fewer examples at once, and send a "
                 "column that all examples share only once");
}

CellReader::CellReader(const ModelSchema& schema, KnownRows& rows,
                       size_t items_max)
    : format_(schema.format),
      keys_(ComputeColumnKeys(format_)),
      profiles_(ProfilesByField(schema.statistics.columns, format_)),
      date_orders_(ListDateOrders(format_)),
      literal_(format_.parquet && format_.reading_version >= 2),
      rows_(rows),
      items_left_(items_max) {}

absl::Status CellReader::Read(uint32_t field, const InferInput* input,
                              size_t row, std::vector<Feature>& out) {
  field_ = field;
  if (input == nullptr) return ReadCell(std::array{Element()}, out);
  is_half_ = input->is_half;
  const size_t width = input->shape.size() == 1 ? 1 : input->shape[1];
  const Cell cell = SliceUpTo(input->elements, row * width, width);
  return input->holds_json ? ReadJson(cell, out) : ReadCell(cell, out);
}

absl::Status CellReader::ReadJson(Cell cell, std::vector<Feature>& out) {
  std::vector<Element> decoded;
  for (const Element& element : cell) {
    const absl::string_view text = TextOf(element);
    if (cell.size() == 1 && IsBracketed(text)) return ReadJsonList(text, out);
    auto value = text.empty() ? Element() : ParseScalarLiteral(text);
    if (!value.ok()) {
      return BadCell(Quoted(text),
                     " has the content type pd_json, but is no JSON string, "
                     "number, boolean or list; send the column as strings");
    }
    decoded.push_back(*std::move(value));
  }
  return ReadCell(decoded, out);
}

absl::Status CellReader::ReadJsonList(absl::string_view text,
                                      std::vector<Feature>& out) {
  if (!is_multi_valued() || has(ColumnProfile::kBracketedText)) {
    return BadCell(Quoted(text),
                   " is a list, but training read this column as text; send "
                   "the text of the training file, or train on lists in "
                   "Parquet with data.multi_valued");
  }
  const auto items = ParseListLiteral(text, ListSource::kExact, items_left_);
  return items.ok() ? ReadItems(*items, out) : BadList(items.status());
}

absl::Status CellReader::ReadCell(Cell cell, std::vector<Feature>& out) {
  if (!format_.csv()) return ReadLine(cell[0], out);
  if (field_ < format_.numeric.size()) return ReadNumber(cell[0], out);
  if (is_multi_valued()) {
    return cell.size() == 1 ? ReadJoinedItems(cell[0], out)
                            : ReadItems(cell, out);
  }
  PARAMO_ASSIGN_OR_RETURN(const uint64_t key, ChooseKey(cell[0]));
  out.push_back({key, 1, field_});
  return absl::OkStatus();
}

absl::Status CellReader::ReadLine(const Element& cell,
                                  std::vector<Feature>& out) {
  const auto* line = std::get_if<std::string>(&cell);
  if (line == nullptr) return BadCell("expected a line such as `3:1 7:0.5`");
  PARAMO_RETURN_IF_ERROR(SpendItems(std::ranges::count(*line, ':')));
  return ParseLibsvmFeatures(*line, out);
}

absl::Status CellReader::ReadNumber(const Element& cell,
                                    std::vector<Feature>& out) {
  const DateOrder order = date_orders_[field_];
  // Returns NaN for a missing value, and infinity for a malformed value.
  const auto convert = [&]<typename T>(const T& value) -> double {
    if constexpr (std::is_arithmetic_v<T>) {
      return static_cast<double>(value);
    } else {
      const absl::string_view text = TextOf(cell);
      float number = 0;
      if (ParseNumberCell(text, format_.decimal_comma, number, order)) {
        return number;
      }
      return IsMissingNumber(text) || IsNullWord(text) ? NAN : INFINITY;
    }
  };
  const double number = std::visit(convert, cell);
  if (std::isnan(number)) return absl::OkStatus();
  if (std::abs(number) <= std::numeric_limits<float>::max()) {
    out.push_back({keys_[field_], static_cast<float>(number), field_});
    return absl::OkStatus();
  }
  const absl::string_view text = TextOf(cell);
  if (IsMeantAsDate(text, order)) {
    return BadCell(Quoted(text), ExplainUnreadableDate(order));
  }
  return BadCell(Quoted(text),
                 " is not a finite 32-bit number; send such a number, or null "
                 "for a missing value");
}

// The text of a cell may also be a list, tuple or set as Python prints it.
absl::Status CellReader::ReadJoinedItems(const Element& cell,
                                         std::vector<Feature>& out) {
  const absl::string_view text = TextOf(cell);
  const bool is_list = IsListCell(text, format_);
  if (is_list && !has(ColumnProfile::kList)) return ReadListCell(text, out);
  const absl::string_view first = text.substr(0, text.find(format_.separator));
  if (IsBracketed(text) && !has(ColumnProfile::kBracketedText)) {
    const bool had_lists = has(ColumnProfile::kList);
    const auto list = ParseListLiteral(text, ListSource::kUnknown, items_left_);
    if (list.ok() && (had_lists || !rows_.Has(KeyOf(first)))) {
      return ReadItems(*list, out);
    }
    if (had_lists && rows_.Lacks(KeyOf(first))) return BadList(list.status());
  } else if (has(ColumnProfile::kList)) {
    if (const std::optional<std::string> items = RewriteTupleOrSet(text)) {
      const auto list =
          ParseListLiteral(*items, ListSource::kExact, items_left_);
      if (list.ok() && !rows_.Has(KeyOf(first))) return ReadItems(*list, out);
      if (!list.ok() && rows_.Lacks(KeyOf(first))) {
        return BadList(list.status());
      }
    }
  }
  if (is_list) return ReadListCell(text, out);
  if (first.size() == text.size()) return AppendItem(cell, out);
  PARAMO_RETURN_IF_ERROR(
      SpendItems(std::ranges::count(text, format_.separator[0])));
  AppendItems(text, keys_[field_], field_, format_, out, literal_);
  return absl::OkStatus();
}

absl::Status CellReader::ReadListCell(absl::string_view text,
                                      std::vector<Feature>& out) {
  // A list such as {a,b} is no literal, and its marks bound its items.
  const auto list =
      ParseListLiteral(RewriteTupleOrSet(text).value_or(std::string(text)),
                       ListSource::kUnknown, items_left_);
  const auto is_mark = [this](char c) {
    return c == ',' || c == format_.separator[0];
  };
  PARAMO_RETURN_IF_ERROR(SpendItems(
      list.ok() ? list->size() : std::ranges::count_if(text, is_mark) + 1));
  if (AppendItems(text, keys_[field_], field_, format_, out, literal_)) {
    return absl::OkStatus();
  }
  return list.ok() ? BadCell(Quoted(text), kMalformedList)
                   : BadList(list.status());
}

absl::Status CellReader::ReadItems(Cell items, std::vector<Feature>& out) {
  PARAMO_RETURN_IF_ERROR(SpendItems(items.size()));
  const size_t first = out.size();
  for (const Element& item : items) {
    PARAMO_RETURN_IF_ERROR(AppendItem(item, out));
  }
  SortItems(first, out);
  return absl::OkStatus();
}

absl::Status CellReader::AppendItem(const Element& item,
                                    std::vector<Feature>& out) {
  PARAMO_ASSIGN_OR_RETURN(const uint64_t key, ChooseKey(item));
  if (key != KeyOf("")) out.push_back({key, 1, field_});
  return absl::OkStatus();
}

absl::StatusOr<uint64_t> CellReader::ChooseKey(const Element& element) {
  const absl::string_view text = TextOf(element);
  const uint64_t key = KeyOf(text);
  if (IsNullWord(text)) {
    const uint64_t missing = KeyOf("");
    return key != missing && rows_.Has(key) ? key : missing;
  }
  if (has(ColumnProfile::kDuration) && absl::StrContains(text, ':')) {
    return BadCell(Quoted(text),
                   " is a duration, which training read as an integer; send "
                   "that integer, in the unit of the Parquet column");
  }
  const SpellingOptions options = {
      .column = profiles_[field_], .is_typed = literal_, .is_half = is_half_};
  for (const std::string& spelling : OtherSpellings(element, text, options)) {
    const uint64_t other = KeyOf(spelling);
    if (other == key) continue;
    // Both questions must be asked, so neither may depend on the other.
    const bool is_unseen = rows_.Lacks(key);
    if (rows_.Has(other) && is_unseen) return other;
  }
  if (MayBeRoundedInteger(element) && rows_.Lacks(key)) {
    return BadCell(Quoted(text),
                   " is an unseen category that FP64 may have rounded; send "
                   "the column as INT64 or as strings");
  }
  return key;
}

uint64_t CellReader::KeyOf(absl::string_view text) const {
  return CellKey(keys_[field_], text, format_.key_version, literal_);
}

absl::string_view CellReader::TextOf(const Element& element) {
  const auto convert = [&]<typename T>(const T& value) -> absl::string_view {
    if constexpr (std::is_same_v<T, std::string>) {
      return StripPadding(value);
    } else if constexpr (std::is_same_v<T, bool>) {
      return value ? "true" : "false";
    } else if constexpr (std::is_integral_v<T>) {
      return text_ = absl::StrCat(value);
    } else if constexpr (std::is_floating_point_v<T>) {
      if (std::isnan(value)) return "";
      // In a text file, -0.0 is a category of its own.
      return text_ = literal_ && value == 0 ? "0" : FloatText(value);
    } else {
      return "";
    }
  };
  return std::visit(convert, element);
}

absl::Status CellReader::SpendItems(size_t count) {
  if (count > items_left_) return TooManyCells();
  items_left_ -= count;
  return absl::OkStatus();
}

}  // namespace paramo::scoring
