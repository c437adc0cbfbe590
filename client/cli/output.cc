#include "client/cli/output.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "absl/strings/str_format.h"
#include "absl/strings/str_replace.h"
#include "common/base/check.h"
#include "common/base/log.h"
#include "common/text/unicode.h"

namespace paramo::cli {
namespace {

// Four significant digits, or more where that avoids an exponent.
std::string RoundedText(double value) {
  const bool large = std::abs(value) >= 1e3 && std::abs(value) < 1e15;
  return large ? absl::StrFormat("%.0f", value)
               : absl::StrFormat("%.4g", value);
}

// Counts the characters of UTF-8. A few scripts have wider ones.
size_t WidthOf(const std::string& text) {
  return std::ranges::count_if(text, [](char c) { return (c & 0xc0) != 0x80; });
}

// Spreadsheets run text that begins like a formula, so it gets an apostrophe.
std::string CsvText(std::string text) {
  if (text.find_first_of("=+-@\t\r") == 0) text.insert(0, "'");
  if (text.find_first_of(",\"\r\n") == std::string::npos) return text;
  return absl::StrCat("\"", absl::StrReplaceAll(text, {{"\"", "\"\""}}), "\"");
}

std::string CsvField(const Cell& cell) {
  if (!cell.right) return CsvText(cell.text);
  return cell.json.is_null() ? "" : cell.json.Dump();
}

}  // namespace

Cell Cell::Unknown() {
  Cell cell(0);
  cell.text = "-";
  cell.json = JsonValue();
  return cell;
}

Cell ProseCell(const std::string& text) {
  Cell cell(text);
  cell.is_prose = true;
  return cell;
}

Cell::Cell(double value) : text(RoundedText(value)), json(value), right(true) {}

Records::Records(std::vector<std::string> columns)
    : columns_(std::move(columns)) {}

void Records::Add(std::vector<Cell> row) {
  PARAMO_CHECK(row.size() == columns_.size());
  rows_.push_back(std::move(row));
}

std::string Records::Table() const {
  std::vector<std::vector<std::string>> texts;
  std::vector<size_t> widths;
  std::vector<std::string> headings;
  for (const std::string& column : columns_) {
    widths.push_back(WidthOf(headings.emplace_back(Readable(column, 256))));
  }
  for (const std::vector<Cell>& row : rows_) {
    std::vector<std::string>& out = texts.emplace_back();
    for (size_t i = 0; i < row.size(); ++i) {
      const Cell& cell = row[i];
      out.push_back(cell.is_prose ? Readable(cell.text, cell.bytes_max)
                                  : Printable(cell.text, cell.bytes_max));
      widths[i] = std::max(widths[i], WidthOf(out.back()));
    }
  }
  auto pad = [&](size_t i, const std::string& text, bool right) {
    const std::string space(widths[i] - WidthOf(text), ' ');
    return right ? space + text : text + space;
  };
  // A column is set to the right when its values are.
  auto line = [&](const std::vector<std::string>& cells) {
    std::string out;
    for (size_t i = 0; i < cells.size(); ++i) {
      const bool right = !rows_.empty() && rows_.front()[i].right;
      absl::StrAppend(&out, i == 0 ? "" : "  ", pad(i, cells[i], right));
    }
    out.erase(out.find_last_not_of(' ') + 1);
    return out + "\n";
  };
  std::string out = line(headings);
  for (const auto& cells : texts) out += line(cells);
  return out;
}

JsonValue Records::Json() const {
  JsonValue array = JsonValue::Array();
  for (const std::vector<Cell>& row : rows_) {
    JsonValue object = JsonValue::Object();
    for (size_t i = 0; i < row.size(); ++i) {
      object.Set(columns_[i], row[i].json);
    }
    array.Append(object);
  }
  return array;
}

std::string Records::Csv() const {
  std::string out;
  const auto add_line = [&out](const auto& cells) {
    for (size_t i = 0; i < cells.size(); ++i) {
      absl::StrAppend(&out, i == 0 ? "" : ",", CsvField(cells[i]));
    }
    out += "\n";
  };
  add_line(columns_);
  for (const std::vector<Cell>& row : rows_) add_line(row);
  return out;
}

JsonValue JsonObject(const std::vector<std::pair<std::string, Cell>>& fields) {
  JsonValue object = JsonValue::Object();
  for (const auto& [name, cell] : fields) object.Set(name, cell.json);
  return object;
}

std::string Thousands(uint64_t value) {
  std::string digits = absl::StrCat(value);
  for (int at = static_cast<int>(digits.size()) - 3; at > 0; at -= 3) {
    digits.insert(static_cast<size_t>(at), 1, ',');
  }
  return digits;
}

std::string HumanBytes(double bytes) {
  for (const char* unit : {"B", "KB", "MB", "GB"}) {
    if (bytes < 1000) return absl::StrFormat("%.3g %s", bytes, unit);
    bytes /= 1000;
  }
  return absl::StrFormat("%.3g TB", bytes);
}

}  // namespace paramo::cli
