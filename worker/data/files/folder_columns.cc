#include "worker/data/files/folder_columns.h"

#include <algorithm>
#include <charconv>
#include <cstdint>
#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/str_split.h"

namespace paramo {
namespace {

std::string DecodePercents(absl::string_view text) {
  std::string decoded;
  for (size_t i = 0; i < text.size(); ++i) {
    uint8_t byte = text[i];
    if (byte == '%' && i + 2 < text.size()) {
      const char* digits = &text[i + 1];
      uint8_t value = 0;
      if (std::from_chars(digits, digits + 2, value, 16).ptr == digits + 2) {
        byte = value;
        i += 2;
      }
    }
    decoded += static_cast<char>(byte);
  }
  return decoded;
}

}  // namespace

std::vector<std::string> AddFolderColumns(absl::string_view path,
                                          std::vector<std::string>& columns) {
  std::vector<std::string> values;
  const std::vector<absl::string_view> parts = absl::StrSplit(path, '/');
  for (auto folder = parts.rbegin() + 1; folder != parts.rend(); ++folder) {
    const size_t equals = folder->find('=');
    if (equals == absl::string_view::npos) continue;
    std::string name = DecodePercents(folder->substr(0, equals));
    if (std::ranges::any_of(columns, [&](const std::string& column) {
          return absl::EqualsIgnoreCase(column, name);
        })) {
      continue;
    }
    columns.push_back(std::move(name));
    const absl::string_view value = folder->substr(equals + 1);
    values.push_back(
        value == "__HIVE_DEFAULT_PARTITION__" ? "" : DecodePercents(value));
  }
  return values;
}

}  // namespace paramo
