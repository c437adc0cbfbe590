// What commands print: records as an aligned table, or as JSON.
#pragma once

#include <string>
#include <type_traits>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/strings/string_view.h"
#include "common/config/json.h"

namespace paramo::cli {

// One value, as people and as programs read it.
struct Cell {
  std::string text;
  JsonValue json;
  bool right = false;      // numbers line up on the right
  size_t bytes_max = 256;  // a table shows no more of the text
  bool is_prose = false;   // a table keeps its quotes and its letters of UTF-8

  Cell(const std::string& value) : text(value), json(value) {}
  Cell(const char* value) : Cell(std::string(value)) {}
  template <typename T, std::enable_if_t<std::is_integral_v<T>, int> = 0>
  Cell(T value) : text(absl::StrCat(value)), json(value), right(true) {}
  Cell(bool value) : text(value ? "yes" : "no"), json(value) {}
  // Rounded for people, exact for programs.
  Cell(double value);

  // A figure that was not measured: "-" for people, and null for programs.
  static Cell Unknown();
};

// Text that a person has written.
Cell ProseCell(const std::string& text);

// Rows under named columns. Text comes escaped: names may be hostile.
class Records {
 public:
  explicit Records(std::vector<std::string> columns);
  void Add(std::vector<Cell> row);
  bool empty() const { return rows_.empty(); }
  std::string Table() const;
  JsonValue Json() const;   // an array of objects
  std::string Csv() const;  // with a header; an unknown figure is empty

 private:
  const std::vector<std::string> columns_;
  std::vector<std::vector<Cell>> rows_;
};

JsonValue JsonObject(const std::vector<std::pair<std::string, Cell>>& fields);

// 12345678 -> "12,345,678".
std::string Thousands(uint64_t value);
// 1234567 bytes -> "1.23 MB".
std::string HumanBytes(double bytes);

}  // namespace paramo::cli
