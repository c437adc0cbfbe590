// The error with which a serving process refuses work that it cannot finish in
// time. Callers try its copies but do not start over, which would add load.
#pragma once

#include "absl/status/status.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/string_view.h"

namespace paramo::serving {

// Part of the protocol; see serving.proto.
inline constexpr absl::string_view kOverloadedPrefix = "overloaded: ";

inline absl::Status OverloadedError(absl::string_view cause) {
  return absl::ResourceExhaustedError(absl::StrCat(kOverloadedPrefix, cause));
}

inline bool IsOverloaded(const absl::Status& status) {
  return absl::IsResourceExhausted(status) &&
         absl::StartsWith(status.message(), kOverloadedPrefix);
}

}  // namespace paramo::serving
