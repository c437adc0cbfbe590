#include "worker/step/idle_gpu_warning.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "worker/job/job_prefetch.h"

namespace paramo {
namespace {

constexpr char kLargerBatch[] = "raise data.global_batch";

absl::Duration SumPhases(const StepTimes& times) {
  return times.input + times.pull + times.compute + times.push + times.wait;
}

}  // namespace

std::optional<std::string> IdleGpuWarning::AddStep(const StepTimes& times) {
  if (has_warned_) return std::nullopt;
  window_.input += times.input;
  window_.pull += times.pull;
  window_.compute += times.compute;
  window_.push += times.push;
  window_.wait += times.wait;
  if (++steps_ < kWindowSteps || SumPhases(window_) < kWindow) {
    return std::nullopt;
  }
  steps_ = 0;
  const StepTimes sum = std::exchange(window_, {});
  const bool is_idle = 2 * sum.compute < SumPhases(sum);
  has_warned_ = std::exchange(was_idle_, is_idle) && is_idle;
  if (!has_warned_) return std::nullopt;
  return Describe(sum);
}

std::string IdleGpuWarning::Describe(const StepTimes& sum) const {
  const absl::Duration servers = sum.pull + sum.push;
  const absl::Duration longest = std::max({sum.input, servers, sum.wait});
  const std::string cause =
      longest == servers ? "the servers; " + AdviseOnServers()
      : longest == sum.wait
          ? "other workers; " + AdviseOnWorkers()
          : "its input; raise --threads, or give the worker more cores";
  return absl::StrFormat(
      "the GPU waits for at least %d%% of each step, mostly for %s",
      100 * (SumPhases(sum) - sum.compute) / SumPhases(sum), cause);
}

std::string IdleGpuWarning::AdviseOnServers() const {
  const size_t staleness = job_.prefetch_staleness;
  if (job_.strategy != Strategy::kPs || !job_.averaging.rule.empty() ||
      staleness == kPrefetchStalenessMax) {
    return absl::StrCat("add servers, or ", kLargerBatch);
  }
  const size_t deeper =
      std::clamp<size_t>(2 * staleness, 2, kPrefetchStalenessMax);
  std::string needs;
  if (job_.sync.has_rounds()) {
    needs = " and `sync: async`";
  } else if (job_.sync.kind == Sync::kSsp && job_.sync.staleness < deeper) {
    needs = absl::StrCat(" and `sync: ssp:", deeper, "`");
  }
  return absl::StrCat("set `prefetch: {staleness: ", deeper, "}`", needs,
                      " in the next job, or add servers if they are busy");
}

std::string IdleGpuWarning::AdviseOnWorkers() const {
  if (job_.strategy != Strategy::kPs || !job_.averaging.rule.empty()) {
    return kLargerBatch;
  }
  if (job_.sync.kind == Sync::kAsync) {  // only data can be awaited
    return "lower data.batches_per_data_shard";
  }
  return absl::StrCat("set `sync: async` in the next job, or ", kLargerBatch);
}

}  // namespace paramo
