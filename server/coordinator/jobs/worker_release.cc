#include "server/coordinator/jobs/worker_release.h"

#include "absl/strings/str_cat.h"
#include "common/base/release.h"

namespace paramo {
namespace {

// The last release whose workers sent no build. The stored members of its jobs
// have none either.
constexpr Release kUnnamedRelease = {0, 10};

}  // namespace

std::optional<std::string> DescribeReleaseConflict(absl::string_view joiner,
                                                   absl::string_view member) {
  const Release joining = ParseBuild(joiner).value_or(kUnnamedRelease);
  const Release running = ParseBuild(member).value_or(kUnnamedRelease);
  if (joining == running) return std::nullopt;
  return absl::StrCat("has workers of release ", running.ToString(),
                      ", and this worker has release ", joining.ToString(),
                      "; stop all its workers, then start them all with one "
                      "release");
}

}  // namespace paramo
