#include "client/cli/limits/rebuild_limit.h"

#include <cstdint>
#include <optional>
#include <string>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_replace.h"
#include "absl/strings/strip.h"
#include "client/cli/cluster_control.h"
#include "client/core/control/control.h"
#include "common/base/status.h"
#include "common/config/value.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::cli {
namespace {

// Returns bytes per second, or 0 for no limit.
absl::StatusOr<uint64_t> ParseRebuildLimit(const std::string& text) {
  if (text == "none") return 0;
  // A smaller number is probably missing its unit.
  constexpr IntRange kRange = {1000, int64_t{1} << 40};
  // It accepts what the command prints, such as "5 MB/s".
  const std::string size =
      absl::StrReplaceAll(absl::StripSuffix(text, "/s"), {{" ", ""}});
  const absl::StatusOr<int64_t> bytes = ParseSize(size, kRange);
  if (bytes.ok()) return static_cast<uint64_t>(*bytes);
  return absl::InvalidArgumentError(
      absl::StrCat("limit: ", bytes.status().message(),
                   "; give bytes per second, such as 50MB, or `none`"));
}

}  // namespace

std::string RebuildLimitText(uint64_t bytes_per_second) {
  if (bytes_per_second == 0) return "rebuilds and moves have no limit";
  return absl::StrCat("rebuilds and moves are limited to ",
                      HumanBytes(static_cast<double>(bytes_per_second)),
                      "/s per server");
}

int RunClusterRebuildLimit(const Args& args) {
  ClusterFlags flags;
  std::string text;
  std::optional<uint64_t> wanted;
  Config config("paramo cluster rebuild-limit",
                "shows or sets the bandwidth of rebuilds and moves");
  config.OptionalPositional("limit", text,
                            "bytes per second for each server, or `none`");
  config.Check([&]() -> absl::Status {
    if (text.empty()) return absl::OkStatus();
    PARAMO_ASSIGN_OR_RETURN(wanted, ParseRebuildLimit(text));
    return absl::OkStatus();
  });
  flags.AddTo(config);
  config.Example("paramo cluster rebuild-limit");
  config.Example("paramo cluster rebuild-limit 50MB");
  config.Example("paramo cluster rebuild-limit none");
  if (auto status = config.ParseMain(args)) return *status;
  ClusterControl control(flags);
  if (wanted) {
    const absl::Status set = control.LimitRebuilds(*wanted, flags.timeout);
    if (!set.ok()) return Fail(set);
  }
  const auto state = control.State(flags.timeout);
  if (!state.ok()) return Fail(state.status());
  const uint64_t limit = wanted.value_or((*state)->rebuild_bytes_per_second());
  return ShowDone(flags, RebuildLimitText(limit),
                  {{"bytes_per_second", limit}});
}

}  // namespace paramo::cli
