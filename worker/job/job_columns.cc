#include "worker/job/job_columns.h"

#include <algorithm>
#include <array>
#include <filesystem>
#include <map>
#include <set>

#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/strings/str_split.h"
#include "absl/strings/strip.h"
#include "common/base/status.h"
#include "common/text/unicode.h"
#include "worker/data/files/example_files.h"
#include "worker/job/job_data.h"

namespace paramo {
namespace {

std::array<std::vector<std::string>*, 3> FeatureLists(ExampleFormat& format) {
  return {&format.numeric, &format.categorical, &format.multi_valued};
}

bool HasStar(const std::string& name) { return absl::StrContains(name, '*'); }

// The readers find a column under any of the names that fold alike.
std::string FoldName(const std::string& name) {
  return absl::AsciiStrToLower(NormalizeText(name));
}

// `pattern` has at least one `*`.
bool MatchesPattern(const std::string& pattern, absl::string_view name) {
  const std::vector<std::string> parts =
      absl::StrSplit(NormalizeText(pattern), '*');
  if (!absl::ConsumePrefix(&name, parts.front()) ||
      !absl::ConsumeSuffix(&name, parts.back())) {
    return false;
  }
  for (size_t i = 1; i + 1 < parts.size(); ++i) {
    const size_t at = name.find(parts[i]);
    if (at == absl::string_view::npos) return false;
    name.remove_prefix(at + parts[i].size());
  }
  return true;
}

// Removes the columns that `name` refers to. Returns whether there are any.
bool ClaimColumn(const std::string& name,
                 const std::multimap<std::string, std::string>& by_fold,
                 std::set<std::string>& unused) {
  const auto [begin, end] = by_fold.equal_range(FoldName(name));
  const bool exact = std::any_of(
      begin, end, [&](auto& entry) { return entry.second == name; });
  for (auto entry = begin; entry != end; ++entry) {
    if (!exact || entry->second == name) unused.erase(entry->second);
  }
  return begin != end;
}

}  // namespace

absl::Status ExpandColumnPatterns(const std::vector<std::string>& columns,
                                  JobFile& job) {
  ExampleFormat& format = job.example_format;
  std::set<std::string> unused(columns.begin(), columns.end());
  std::multimap<std::string, std::string> by_fold;
  for (const std::string& name : unused) by_fold.emplace(FoldName(name), name);
  // pandas saves its row numbers under the last two names.
  for (const std::string& name :
       {format.label, format.weight, format.id, std::string(),
        std::string("__index_level_0__")}) {
    ClaimColumn(name, by_fold, unused);
  }
  std::vector<std::string> patterns;
  for (const auto* list : FeatureLists(format)) {
    for (const std::string& name : *list) {
      if (!ClaimColumn(name, by_fold, unused) && HasStar(name)) {
        patterns.push_back(name);
      }
    }
  }
  std::ranges::stable_sort(patterns, std::greater(), [](const auto& pattern) {
    return pattern.size() - std::ranges::count(pattern, '*');
  });
  std::map<std::string, std::vector<std::string>> matches;
  for (const std::string& pattern : patterns) {
    std::erase_if(unused, [&](const std::string& name) {
      if (!MatchesPattern(pattern, NormalizeText(name))) return false;
      matches[pattern].push_back(name);
      return true;
    });
    if (matches.contains(pattern)) continue;
    return absl::InvalidArgumentError(
        absl::StrCat("the pattern ", Quoted(pattern),
                     " matches no column that has no other use; the columns "
                     "are ",
                     Readable(absl::StrJoin(columns, ", "), 300)));
  }
  for (auto* list : FeatureLists(format)) {
    for (const std::string& name : std::exchange(*list, {})) {
      const auto& names = matches.try_emplace(name, 1, name).first->second;
      list->insert(list->end(), names.begin(), names.end());
    }
  }
  return SetFieldCount(job);
}

absl::Status ExpandColumnPatterns(JobFile& job,
                                  const std::vector<std::string>& trained) {
  ExampleFormat& format = job.example_format;
  if (std::ranges::none_of(FeatureLists(format), [](const auto* list) {
        return std::ranges::any_of(*list, HasStar);
      })) {
    return absl::OkStatus();
  }
  if (!format.columns.empty()) return ExpandColumnPatterns(format.columns, job);
  // A pipe can be read only once, so its names are taken literally.
  if (std::error_code ignored;
      std::filesystem::is_fifo(job.data_file, ignored)) {
    return absl::OkStatus();
  }
  PARAMO_ASSIGN_OR_RETURN(auto columns, ReadColumnNames(job.data_file, format));
  if (format.absent_is_missing && !trained.empty()) {
    std::set<std::string> known;
    for (const std::string& name : trained) known.insert(FoldName(name));
    std::erase_if(columns, [&](const std::string& name) {
      return job.kind().has_layers || known.contains(FoldName(name));
    });
    columns.insert(columns.end(), trained.begin(), trained.end());
  }
  return Annotate(ExpandColumnPatterns(columns, job),
                  Readable(job.data_file, 256));
}

}  // namespace paramo
