#include "client/cli/snapshot/progress.h"

#include <cstdint>
#include <cstdio>
#include <optional>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/cli/output.h"

namespace paramo::cli {
namespace {

void PrintProgress(const std::string& text) {
  std::fprintf(stderr, "%s\n", text.c_str());
}

// See SnapshotProgress::phase for the units.
std::string DescribeRate(const std::string& phase, double per_second) {
  if (phase == "writing" || phase == "committing") {
    return Thousands(static_cast<uint64_t>(per_second)) + " rows/s";
  }
  return HumanBytes(per_second) + "/s";
}

}  // namespace

SnapshotProgressLine::SnapshotProgressLine(absl::Duration now)
    : line_(now, PrintProgress) {}

void SnapshotProgressLine::Observe(const SnapshotProgress& progress,
                                   absl::Duration now) {
  if (std::exchange(phase_, progress.phase) != progress.phase) forecast_ = {};
  forecast_.Observe(static_cast<double>(progress.done), now);
  if (!line_.IsDue(now)) return;
  const std::string stage =
      absl::StrCat(progress.phase, progress.attempt, progress.waiting_for);
  line_.Show(Describe(progress), now,
             /*is_news=*/std::exchange(shown_stage_, stage) != stage);
}

std::string SnapshotProgressLine::Describe(
    const SnapshotProgress& progress) const {
  if (progress.phase == "waiting") return "waiting for " + progress.waiting_for;
  std::string line = progress.phase;
  if (progress.total > 0) {
    absl::StrAppend(&line, " ", 100 * progress.done / progress.total, "%");
  }
  if (progress.bytes_written > 0) {
    absl::StrAppend(&line, ", ",
                    HumanBytes(static_cast<double>(progress.bytes_written)));
  }
  if (const std::optional<double> rate = forecast_.per_second()) {
    absl::StrAppend(&line, ", ", DescribeRate(progress.phase, *rate),
                    DescribeRemaining(forecast_.Remaining(
                        static_cast<double>(progress.total))));
  }
  if (progress.attempt > 1) {
    absl::StrAppend(&line, " (attempt ", progress.attempt, ")");
  }
  if (!progress.waiting_for.empty()) {
    absl::StrAppend(&line, ": waiting for ", progress.waiting_for);
  }
  return line;
}

}  // namespace paramo::cli
