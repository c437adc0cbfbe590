#include "common/versions/days.h"

#include <algorithm>
#include <set>
#include <utility>

#include "absl/strings/ascii.h"
#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "common/text/unicode.h"

namespace paramo::versions {
namespace {

constexpr size_t kDayNameBytesMax = 64;
constexpr size_t kDigestDigits = 16;
constexpr size_t kLabelDigits = 12;
constexpr size_t kDaysNamedMax = 10;
constexpr size_t kRolledBackGroupsMax = 1000;

std::string DigitsOf(uint64_t digest) {
  return absl::StrCat(absl::Hex(digest, absl::kZeroPad16));
}

bool ParseDigits(absl::string_view text, uint64_t& digest) {
  return text.size() == kDigestDigits && absl::SimpleHexAtoi(text, &digest);
}

bool HasRows(const Days& days, uint64_t rows) {
  return std::ranges::contains(days, rows, &Day::rows);
}

void AppendDay(Day day, Days& days) {
  if (days.size() >= kDaysMax) days.erase(days.begin());
  days.push_back(std::move(day));
}

std::string FormatDayLine(absl::string_view kind, const Day& day) {
  return absl::StrCat(day.has_digest ? kind : "", DigitsOf(day.rows),
                      day.name.empty() ? "" : " ", day.name, "\n");
}

// Without a name, any new day may be the correction.
bool Corrects(const Day& day, const Days& group) {
  const std::string& name = group.front().name;
  return !HasRows(group, day.rows) && (name.empty() || name == day.name);
}

}  // namespace

std::string Day::Label() const {
  return name.empty() ? "rows-" + DigitsOf(rows).substr(0, kLabelDigits) : name;
}

void DayList::Add(Day day) { AppendDay(std::move(day), days); }

void DayList::BeginGeneration(uint64_t number) {
  for (Day& day : std::exchange(days, {})) {
    if (day.has_digest) AppendDay(std::move(day), earlier);
  }
  generation = number;
}

absl::Status CheckDayName(absl::string_view name) {
  const auto is_allowed = [](char c) {
    return absl::ascii_isalnum(c) || std::string_view("._:+-").contains(c);
  };
  if (!name.empty() && name.size() <= kDayNameBytesMax &&
      std::ranges::all_of(name, is_allowed)) {
    return absl::OkStatus();
  }
  return absl::InvalidArgumentError(absl::StrCat(
      "invalid day ", Quoted(name), "; use 1 to ", kDayNameBytesMax,
      " letters, digits and characters of `._:+-`, as in 2027-01-08"));
}

std::string FormatDayList(const DayList& list) {
  std::string record;
  for (const Day& day : list.earlier) record += FormatDayLine("earlier ", day);
  for (const Day& day : list.days) record += FormatDayLine("day ", day);
  return absl::StrCat(record, "generation ", list.generation, "\n");
}

DayList ParseDayList(absl::string_view record) {
  DayList list;
  for (const absl::string_view line : absl::StrSplit(record, '\n')) {
    const std::vector<std::string> words = absl::StrSplit(line, ' ');
    uint64_t number = 0;
    if (ParseDigits(line, number)) {
      list.Add({.name = "", .rows = number, .has_digest = false});
    } else if (words.size() == 2 && words[0] == "generation" &&
               absl::SimpleAtoi(words[1], &number)) {
      list.generation = number;
    } else if (words.size() >= 2 &&
               (words[0] == "day" || words[0] == "earlier") &&
               ParseDigits(words[1], number)) {
      const bool has_name = words.size() > 2 && CheckDayName(words[2]).ok();
      AppendDay({.name = has_name ? words[2] : "", .rows = number},
                words[0] == "day" ? list.days : list.earlier);
    }
  }
  return list;
}

Days ListMissingDays(const Days& days, const Days& other, size_t others_max) {
  auto next = days.begin();
  if (other.size() >= others_max) {
    next = std::ranges::find(days, other.front());
    if (next == days.end()) next = days.begin();
  }
  std::set<std::pair<uint64_t, std::string>> known;
  for (const Day& day : other) known.emplace(day.rows, day.name);
  Days missing;
  for (; next != days.end(); ++next) {
    if (!known.contains({next->rows, next->name})) missing.push_back(*next);
  }
  return missing;
}

std::string DescribeDays(const Days& days) {
  std::string text = days.size() == 1 ? "the day " : "the days ";
  const size_t named = std::min(days.size(), kDaysNamedMax);
  for (size_t i = 0; i < named; ++i) {
    absl::StrAppend(&text, i == 0 ? "" : ", ", days[i].Label());
  }
  if (named == days.size()) return text;
  return absl::StrCat(text, " and ", days.size() - named, " more");
}

const Days* FindRolledBack(const RolledBackDays& groups, uint64_t rows) {
  const auto found = std::ranges::find_if(
      groups, [rows](const Days& group) { return HasRows(group, rows); });
  return found == groups.end() ? nullptr : &*found;
}

void NoteAliasStep(AliasStep step, const Days& from, const Days& to,
                   RolledBackDays& groups) {
  const Days removed = ListMissingDays(from, to, kLastDaysMax);
  const Days added = ListMissingDays(to, from, kLastDaysMax);
  // A new alias has no days to compare with.
  const bool may_correct = step == AliasStep::kPromotion && !from.empty();
  for (Days& group : groups) {
    const auto corrects = [&](const Day& day) { return Corrects(day, group); };
    if (may_correct && std::ranges::any_of(added, corrects)) group.resize(1);
    std::erase_if(group, [&](const Day& day) { return HasRows(to, day.rows); });
  }
  std::erase_if(groups, [](const Days& group) { return group.empty(); });
  // Days that another day has displaced were not bad, and may run again.
  if (removed.empty() || (step == AliasStep::kPromotion && !added.empty())) {
    return;
  }
  if (step != AliasStep::kFurtherRollback || groups.empty()) {
    if (groups.size() >= kRolledBackGroupsMax) groups.erase(groups.begin());
    groups.emplace_back();
  }
  groups.back().insert(groups.back().begin(), removed.begin(), removed.end());
}

}  // namespace paramo::versions
