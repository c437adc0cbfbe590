#include "common/health/miss_check.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"

namespace paramo::health {
namespace {

constexpr double kPacingShare = 0.5;

// Rounds up to a whole number, because --memory-limit refuses most fractions.
std::string LimitText(double bytes) {
  if (bytes > 0x1p33)
    return absl::StrFormat("%.0fGiB", std::ceil(bytes / 0x1p30));
  return absl::StrFormat("%.0fMiB", 64 * std::ceil(bytes / 0x1p26));
}

// With Zipf keys, misses are proportional to ln(rows / rows in memory), so the
// geometric mean halves them.
std::string AdviseMemory(const Process& server) {
  const double limit = MetricOf(server, "paramo_memory_limit_bytes");
  const double wanted = MetricOf(server, "paramo_memory_wanted_bytes");
  if (!(wanted > limit)) {
    return "the tables' own budgets evict the rows; raise them with `paramo "
           "table alter TABLE --memory-budget SIZE`";
  }
  return absl::StrCat("--memory-limit ", LimitText(wanted),
                      " would hold all rows, and ",
                      LimitText(std::sqrt(wanted * limit)),
                      " would about halve the misses of skewed keys");
}

}  // namespace

std::string DescribeMisses(const std::vector<Process>& processes) {
  Names names;
  const Process* neediest = nullptr;
  const auto wanted = [](const Process* server) {
    return MetricOf(*server, "paramo_memory_wanted_bytes");
  };
  for (const Process& process : processes) {
    const double share = MetricOf(process, "paramo_miss_time_share");
    if (!(share >= kPacingShare)) continue;
    names.push_back(absl::StrFormat("%s (%.0f%% of the time)", process.address,
                                    100 * share));
    if (neediest == nullptr || wanted(&process) > wanted(neediest)) {
      neediest = &process;
    }
  }
  if (neediest == nullptr) return "";
  return absl::StrCat("misses set the pace on ", JoinNames(names), ": ",
                      AdviseMemory(*neediest));
}

Result EvictedRows(const Observation& seen) {
  if (std::string text = DescribeMisses(seen.processes); !text.empty()) {
    return Good(std::move(text));
  }
  const bool has_misses =
      std::ranges::any_of(seen.processes, [](const Process& process) {
        return process.metrics.contains("paramo_miss_time_share") &&
               MetricOf(process, "paramo_rows_fetched_total") > 0;
      });
  if (!has_misses) return std::nullopt;
  return Good("misses do not set the pace");
}

}  // namespace paramo::health
