#include "common/base/release.h"

#include <algorithm>
#include <string_view>
#include <vector>

#include "absl/strings/match.h"
#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "absl/strings/strip.h"
#include "common/base/build.h"

namespace paramo {
namespace {

constexpr char kClientBuildPrefix[] = "paramo client ";

}  // namespace

std::string Release::ToString() const {
  return absl::StrCat(major, ".", minor, ".0");
}

std::optional<Release> ParseBuild(absl::string_view build) {
  if (!absl::ConsumePrefix(&build, kClientBuildPrefix) &&
      !absl::ConsumePrefix(&build, "paramo ")) {
    return std::nullopt;
  }
  const std::vector<absl::string_view> parts =
      absl::StrSplit(build.substr(0, build.find(' ')), '.');
  Release release;
  uint32_t patch = 0;
  if (parts.size() != 3 || !absl::SimpleAtoi(parts[0], &release.major) ||
      !absl::SimpleAtoi(parts[1], &release.minor) ||
      !absl::SimpleAtoi(parts[2], &patch)) {
    return std::nullopt;
  }
  return release;
}

Release ThisRelease() { return ParseBuild(kBuild).value(); }

Release LastRelease() {
  static_assert(std::ranges::search(kBuild, std::string_view(".0.")).empty(),
                "a release X.0.0 must name its predecessor here");
  const Release current = ThisRelease();
  return {current.major, current.minor - 1};
}

absl::Status CheckRelease(absl::string_view process, absl::string_view build) {
  const std::optional<Release> release = ParseBuild(build);
  if (!release || *release >= LastRelease()) return absl::OkStatus();
  const std::string last = LastRelease().ToString();
  const std::string step =
      absl::StartsWith(build, kClientBuildPrefix)
          ? "upgrade the client"
          : absl::StrCat("from a release before ", last,
                         ", stop the cluster and upgrade all processes "
                         "together");
  return absl::FailedPreconditionError(
      absl::StrCat(process, " runs release ", release->ToString(),
                   ", but release ", ThisRelease().ToString(),
                   " works only with ", last, " or later; ", step));
}

}  // namespace paramo
