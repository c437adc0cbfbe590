#include "client/cli/commands/import_order.h"

#include <algorithm>
#include <cstdint>
#include <map>
#include <optional>
#include <set>

#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "common/base/log.h"

namespace paramo::cli {
namespace {

constexpr absl::string_view kSeriesInfix = "-of-";

// A name, split around one of its numbers.
struct NumberedName {
  absl::string_view before;
  uint64_t number = 0;
  absl::string_view after;
};

// Splits `name` around the digits that touch the position `at`.
std::optional<NumberedName> SplitAtNumber(absl::string_view name, size_t at) {
  if (at > name.size()) return std::nullopt;
  size_t begin = at;
  size_t end = at;
  while (begin > 0 && absl::ascii_isdigit(name[begin - 1])) --begin;
  while (end < name.size() && absl::ascii_isdigit(name[end])) ++end;
  NumberedName split = {name.substr(0, begin), 0, name.substr(end)};
  if (!absl::SimpleAtoi(name.substr(begin, end - begin), &split.number)) {
    return std::nullopt;
  }
  return split;
}

std::string PartLabel(absl::string_view name) {
  return absl::StrCat("`", Printable(name, 300), "`");
}

}  // namespace

absl::StatusOr<std::vector<size_t>> OrderByNumber(
    std::span<const std::string> names) {
  const size_t at =
      std::ranges::mismatch(names[0], names[1]).in1 - names[0].begin();
  const std::optional<NumberedName> first = SplitAtNumber(names[0], at);
  std::set<absl::string_view> distinct;
  for (const std::string& name : names) {
    if (distinct.insert(name).second) continue;
    return absl::InvalidArgumentError(PartLabel(name) + " occurs twice");
  }
  std::map<uint64_t, size_t> indexes;
  for (size_t i = 0; i < names.size(); ++i) {
    const auto split =
        first ? SplitAtNumber(names[i], first->before.size()) : std::nullopt;
    if (!split || split->before != first->before ||
        split->after != first->after) {
      return absl::InvalidArgumentError(absl::StrCat(
          PartLabel(names[0]), " and ",
          PartLabel(names[std::max<size_t>(i, 1)]),
          " are not parts of one table, whose names differ in one number "
          "only"));
    }
    if (!indexes.emplace(split->number, i).second) {
      return absl::InvalidArgumentError(
          absl::StrCat(PartLabel(names[indexes[split->number]]), " and ",
                       PartLabel(names[i]), " have the same number"));
    }
  }
  const bool may_begin_at_one = absl::StartsWith(first->after, kSeriesInfix);
  uint64_t expected = may_begin_at_one && !indexes.contains(0) ? 1 : 0;
  std::vector<size_t> order;
  for (const auto& [number, index] : indexes) {
    if (number != expected) {
      return absl::InvalidArgumentError(absl::StrCat(
          "part ", expected, " is missing before ", PartLabel(names[index]),
          "; give all parts, numbered from 0"));
    }
    order.push_back(index);
    ++expected;
  }
  return order;
}

absl::Status CheckSeriesAreComplete(std::span<const std::string> paths) {
  struct Series {
    uint64_t total = 0;
    std::set<uint64_t> numbers;
  };
  std::map<std::string, Series> all;  // by the pattern of their paths
  for (const std::string& path : paths) {
    const size_t at = absl::string_view(path).rfind(kSeriesInfix);
    if (at == std::string::npos || path.find('/', at) != std::string::npos) {
      continue;
    }
    const auto file = SplitAtNumber(path, at);
    const auto total = SplitAtNumber(path, at + kSeriesInfix.size());
    if (!file || !total) continue;
    Series& series = all[absl::StrCat(file->before, "*", file->after)];
    series.total = total->number;
    series.numbers.insert(file->number);
  }
  for (const auto& [pattern, series] : all) {
    if (series.numbers.size() >= series.total) continue;
    return absl::InvalidArgumentError(absl::StrCat(
        "only ", series.numbers.size(), " of the ", series.total, " files ",
        PartLabel(pattern), " are given, so parts may be missing; give all"));
  }
  return absl::OkStatus();
}

}  // namespace paramo::cli
