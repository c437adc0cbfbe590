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
double RoundLimit(double bytes) {
  const double unit = bytes > 0x1p33 ? 0x1p30 : 0x1p26;
  return unit * std::ceil(bytes / unit);
}

std::string LimitText(double bytes) {
  if (bytes > 0x1p33) return absl::StrFormat("%.0fGiB", bytes / 0x1p30);
  return absl::StrFormat("%.0fMiB", bytes / 0x1p20);
}

// Never names a --memory-limit that the container or the machine cannot give.
std::string AdviseMemory(const Process& server) {
  const double limit = MetricOf(server, "paramo_memory_limit_bytes");
  const double wanted = MetricOf(server, "paramo_memory_wanted_bytes");
  if (!(wanted > limit)) {
    return "the tables in use fit into memory; if the misses last, raise the "
           "tables' own budgets with `paramo table alter TABLE "
           "--memory-budget SIZE`";
  }
  const double all = RoundLimit(wanted);
  const double machine = MetricOf(server, "paramo_machine_memory_bytes");
  if (machine > 0 && all > machine) {
    return absl::StrCat("the tables in use need ", LimitText(all),
                        ", but the machine has ", LimitText(machine),
                        "; add servers");
  }
  // With Zipf keys, misses are proportional to ln(rows / rows in memory), so
  // the geometric mean halves them.
  const std::string effects =
      absl::StrCat(LimitText(all), " would hold the tables in use, and ",
                   LimitText(RoundLimit(std::sqrt(wanted * limit))),
                   " would about halve the misses of skewed keys");
  const double container = MetricOf(server, "paramo_container_memory_bytes");
  if (container > 0 && all > container) {
    return absl::StrCat(
        "a container with ", effects, "; it has ", LimitText(container),
        limit < container ? ", and its --memory-limit must rise with it" : "");
  }
  return absl::StrCat("--memory-limit ", effects);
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
