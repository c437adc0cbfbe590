// Dates and times as data files spell them: ISO 8601 and its usual variants.
#pragma once

#include <optional>
#include <string>

#include "absl/strings/string_view.h"
#include "absl/time/civil_time.h"

namespace paramo {

struct Timestamp {
  // Reads YYYY-MM-DD, optionally followed by `T` or a space, HH:MM[:SS[.F]] and
  // a zone: Z, UTC, +HH, +HHMM or +HH:MM. No zone means UTC. Borrows `text`.
  static std::optional<Timestamp> Parse(absl::string_view text);

  // Such as `2024-02-29 12:00:01.25`, or only the date at midnight.
  std::string ToString() const;
  double UnixSeconds() const;

  absl::CivilSecond utc;
  absl::string_view fraction;  // its digits, without trailing zeros
};

}  // namespace paramo
