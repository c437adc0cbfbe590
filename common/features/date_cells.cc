#include "common/features/date_cells.h"

#include <algorithm>
#include <array>
#include <string>
#include <utility>

#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/numbers.h"
#include "absl/strings/str_format.h"
#include "common/text/timestamp.h"

namespace paramo {
namespace {

struct DateField {
  int value = 0;
  size_t digits = 0;  // 0 for the name of a month
};

struct WrittenDate {
  std::array<DateField, 3> fields;  // in the order of the text
  absl::string_view time;           // empty, or starts with a space, `T` or `:`
};

template <typename Predicate>
absl::string_view ConsumeWhile(absl::string_view& text, Predicate matches) {
  const auto end = std::ranges::find_if_not(text, matches);
  const auto run = text.substr(0, static_cast<size_t>(end - text.begin()));
  text.remove_prefix(run.size());
  return run;
}

bool IsDateSeparator(char c) { return absl::StrContains("/.-, ", c); }

// Consumes one, two or four digits, or at least three letters of a month.
std::optional<DateField> ConsumeDateField(absl::string_view& text) {
  static constexpr absl::string_view kMonths[] = {
      "january", "february", "march",     "april",   "may",      "june",
      "july",    "august",   "september", "october", "november", "december"};
  DateField field;
  const absl::string_view digits = ConsumeWhile(text, absl::ascii_isdigit);
  if (!digits.empty()) {
    field.digits = digits.size();
    const bool fits = field.digits <= 2 || field.digits == 4;
    if (!fits || !absl::SimpleAtoi(digits, &field.value)) return {};
    return field;
  }
  const absl::string_view name = ConsumeWhile(text, absl::ascii_isalpha);
  if (name.size() < 3) return {};
  for (const absl::string_view month : kMonths) {
    ++field.value;
    if (absl::StartsWithIgnoreCase(month, name)) return field;
  }
  return {};
}

std::optional<WrittenDate> SplitDate(absl::string_view text) {
  WrittenDate date;
  int names = 0;
  bool needs_name = false;  // numbers alone have one of / . - between them
  for (size_t i = 0; i < date.fields.size(); ++i) {
    if (i > 0) {
      const absl::string_view gap = ConsumeWhile(text, IsDateSeparator);
      if (gap.empty() || gap.size() > 2) return {};
      needs_name |= gap != "/" && gap != "." && gap != "-";
    }
    const std::optional<DateField> field = ConsumeDateField(text);
    if (!field.has_value()) return {};
    date.fields[i] = *field;
    names += field->digits == 0 ? 1 : 0;
  }
  const bool has_year = date.fields[0].digits == 4 || date.fields[2].digits > 1;
  if (!has_year || names > 1 || (needs_name && names == 0)) return {};
  if (absl::StartsWith(text, ", ")) text.remove_prefix(1);
  // The logs of web servers have 05/Jan/2024:15:04:05.
  if (!text.empty() && !absl::StrContains(" T:", text[0])) return {};
  date.time = text;
  return date;
}

// Matches 20240105. A date whose year comes last, such as 20012024, then has
// the month 19 or 20, and is refused.
bool IsCompactDate(absl::string_view text) {
  return text.size() == 8 && std::ranges::all_of(text, absl::ascii_isdigit) &&
         (absl::StartsWith(text, "19") || absl::StartsWith(text, "20"));
}

// Converts " 9:30:15 PM" to " 21:30:15", and keeps any other text.
void ConvertTo24Hours(std::string& time) {
  const bool is_pm = absl::EndsWithIgnoreCase(time, "pm");
  int hour = 0;
  if ((!is_pm && !absl::EndsWithIgnoreCase(time, "am")) ||
      time.find(':') != 3 || !absl::SimpleAtoi(time.substr(1, 2), &hour) ||
      hour < 1 || hour > 12) {
    return;
  }
  time.resize(time.size() - 2);
  absl::StripTrailingAsciiWhitespace(&time);
  time.replace(1, 2, absl::StrFormat("%02d", hour % 12 + (is_pm ? 12 : 0)));
}

// Returns an empty string if the spelling has several readings.
std::string IsoSpelling(const WrittenDate& date, DateOrder order) {
  const bool has_order = order != DateOrder::kUnknown;
  auto [year, month, day] = date.fields;
  if (year.digits != 4) {
    std::swap(year, day);
    if (day.digits == 0 ||
        (month.digits != 0 && order == DateOrder::kMonthFirst)) {
      std::swap(month, day);
    }
    if (!has_order && (year.digits != 4 || month.digits != 0)) return "";
    // As strptime reads %y.
    if (year.digits == 2) year.value += year.value < 69 ? 2000 : 1900;
  }
  if (day.digits == 0 || day.digits == 4 || month.digits == 4) return "";
  std::string time(date.time);
  if (!time.empty()) time[0] = ' ';
  if (time.find(':') == 2) time.insert(time.begin() + 1, '0');  // as in " 9:30"
  if (has_order) ConvertTo24Hours(time);
  return absl::StrFormat("%04d-%02d-%02d%s", year.value, month.value, day.value,
                         time);
}

}  // namespace

std::optional<double> ParseDateCell(absl::string_view cell, DateOrder order) {
  std::string iso;  // `time` borrows it
  std::optional<Timestamp> time = Timestamp::Parse(cell);
  if (!time.has_value()) {
    if (const auto date = SplitDate(cell)) iso = IsoSpelling(*date, order);
    if (order != DateOrder::kUnknown && IsCompactDate(cell)) {
      iso = absl::StrFormat("%s-%s-%s", cell.substr(0, 4), cell.substr(4, 2),
                            cell.substr(6));
    }
    time = Timestamp::Parse(iso);
  }
  if (!time.has_value()) return {};
  return time->UnixSeconds();
}

std::string ExplainUnreadableDate(DateOrder order) {
  if (order != DateOrder::kUnknown) {
    return absl::StrFormat(
        " is not a valid date in the order %s, which data.dates gives for the "
        "column; correct the order, or write the date as YYYY-MM-DD",
        kDateOrderNames[static_cast<size_t>(order)]);
  }
  return " is a date that is ambiguous or invalid; write it as YYYY-MM-DD or "
         "YYYY-MM-DD HH:MM:SS (ISO 8601), train with `data.dates: {COLUMN: "
         "day_first}` or `month_first`, or list the column in data.categorical";
}

std::vector<DateOrder> ListDateOrders(const ExampleFormat& format) {
  std::vector<DateOrder> orders;
  for (const std::string& name : format.numeric) {
    const auto found = format.dates.find(name);
    orders.push_back(found == format.dates.end() ? DateOrder::kUnknown
                                                 : found->second);
  }
  return orders;
}

bool IsMeantAsDate(absl::string_view cell, DateOrder order) {
  return order != DateOrder::kUnknown || SplitDate(cell).has_value();
}

}  // namespace paramo
