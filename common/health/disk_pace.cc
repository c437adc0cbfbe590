#include "common/health/disk_pace.h"

#include <algorithm>
#include <optional>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"

namespace paramo::health {

std::string DescribeDiskPace(const std::vector<Process>& processes) {
  constexpr double kWaitingShareMin = 0.5;
  Names names;
  for (const Process& process : processes) {
    const double share = MetricOf(process, "paramo_disk_wait_share");
    if (share >= kWaitingShareMin) {
      names.push_back(absl::StrFormat("%s (%.0f%% of the time)",
                                      process.address, 100 * share));
    }
  }
  if (names.empty()) return "";
  return absl::StrCat("the disk sets the pace on ", JoinNames(names),
                      ": use faster disks or more servers, or push with the "
                      "codec bf16");
}

Result DiskPace(const Observation& seen) {
  std::string text = DescribeDiskPace(seen.processes);
  if (!text.empty()) return Good(std::move(text));
  const bool has_waits =
      std::ranges::any_of(seen.processes, [](const Process& process) {
        return MetricOf(process, "paramo_disk_wait_share") > 0;
      });
  if (!has_waits) return std::nullopt;
  return Good("the disk does not set the pace");
}

}  // namespace paramo::health
