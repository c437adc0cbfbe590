// Which releases work together: a cluster mixes only this release and the last
// one. See docs/internals/coordinator.md, "Releases".
#pragma once

#include <compare>
#include <cstdint>
#include <optional>
#include <string>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"

namespace paramo {

// The release X.Y.0. Its patches X.Y.Z count as the same release.
struct Release {
  uint32_t major = 0;
  uint32_t minor = 0;

  std::string ToString() const;  // such as "0.10.0"
  friend auto operator<=>(const Release&, const Release&) = default;
};

// Parses "paramo X.Y.Z" or "paramo client X.Y.Z", and ignores further words.
std::optional<Release> ParseBuild(absl::string_view build);

Release ThisRelease();
// The oldest release that works with this one.
Release LastRelease();

// Checks the `build` of another process, which the message calls `process`,
// such as "server 3". Every release names itself, so a build that ParseBuild
// rejects is that of another program, and is accepted.
// Errors: FAILED_PRECONDITION  it is older than LastRelease; with the upgrade
//                              step
absl::Status CheckRelease(absl::string_view process, absl::string_view build);

}  // namespace paramo
