// The days of data that a model has learned, and those that an alias has given
// up. Nothing here does I/O. See docs/formats/versions.md#days.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"

namespace paramo::versions {

// The record of a model that holds its DayList.
inline constexpr char kDaysRecord[] = "worker/days";
inline constexpr size_t kDaysMax = 4000;  // ten years, or five months of hours
// The registry repeats this many of a version's last days.
inline constexpr size_t kLastDaysMax = 31;

struct Day {
  std::string name;   // may be empty
  uint64_t rows = 0;  // a digest
  // False for a day of release 0.11.0, whose `rows` nothing can compute.
  bool has_digest = true;

  // The name, or else "rows-" and twelve digits of the digest.
  std::string Label() const;
  bool operator==(const Day&) const = default;
};
using Days = std::vector<Day>;  // oldest first

struct DayList {
  Days days;                // at most kDaysMax
  uint64_t generation = 1;  // release.generation
  // Of the generations that this one has replaced; at most kDaysMax.
  Days earlier = {};

  void Add(Day day);
  // Moves the days that have a digest to `earlier`, and drops the others.
  void BeginGeneration(uint64_t number);
};

// Errors: INVALID_ARGUMENT unless it matches [A-Za-z0-9._:+-]{1,64}
absl::Status CheckDayName(absl::string_view name);

std::string FormatDayList(const DayList& list);
// Accepts any bytes, and skips the lines that it does not know.
DayList ParseDayList(absl::string_view record);

// Returns the days of `days` that `other` lacks. If `other` has its limit of
// `others_max`, the days before its first one do not count.
Days ListMissingDays(const Days& days, const Days& other, size_t others_max);

// Returns "the day A", or "the days A, B and 30 more".
std::string DescribeDays(const Days& days);

// Each group has the days that left an alias together. Its first day was the
// bad one, and the others left because they were trained on top of that day.
using RolledBackDays = std::vector<Days>;

// Returns the group that has a day with these rows, or null.
const Days* FindRolledBack(const RolledBackDays& groups, uint64_t rows);

enum class AliasStep { kPromotion, kRollback, kFurtherRollback };

// Updates `groups` for an alias that moves between versions with these last
// days. A correction of a group's first day frees the other days of the group.
void NoteAliasStep(AliasStep step, const Days& from, const Days& to,
                   RolledBackDays& groups);

}  // namespace paramo::versions
