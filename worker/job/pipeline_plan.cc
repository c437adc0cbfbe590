#include "worker/job/pipeline_plan.h"

#include <algorithm>
#include <cstdint>
#include <utility>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/strings/str_split.h"
#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo {
namespace {

size_t PassIndex(MicroPass pass) {
  return 2 * pass.micro_batch + pass.backward;
}

absl::Status CheckEachPassOnce(const StageSchedule& passes, size_t stage,
                               size_t micro_batches) {
  std::vector<size_t> counts(2 * micro_batches);
  for (const MicroPass pass : passes) {
    if (pass.micro_batch >= micro_batches) {
      return absl::InvalidArgumentError(
          absl::StrCat("stage ", stage, " runs ", pass.ToString(),
                       ", but micro_batches is ", micro_batches));
    }
    ++counts[PassIndex(pass)];
  }
  for (size_t i = 0; i < counts.size(); ++i) {
    if (counts[i] == 1) continue;
    const MicroPass pass = {i % 2 == 1, i / 2};
    return absl::InvalidArgumentError(
        absl::StrCat("stage ", stage, " must run ", pass.ToString(),
                     " once, not ", counts[i], " times"));
  }
  return absl::OkStatus();
}

// done[stage][PassIndex(pass)] says which passes have run.
bool HasInput(const std::vector<std::vector<bool>>& done, size_t stage,
              MicroPass pass) {
  if (!pass.backward) return stage == 0 || done[stage - 1][PassIndex(pass)];
  if (stage + 1 < done.size()) return done[stage + 1][PassIndex(pass)];
  return done[stage][PassIndex({false, pass.micro_batch})];
}

}  // namespace

std::string MicroPass::ToString() const {
  return absl::StrCat(backward ? "B" : "F", micro_batch);
}

// The two orders differ only in how many micro-batches a stage has in flight.
PipelineSchedule MakePipelineSchedule(PipelineOrder order, size_t stages,
                                      size_t micro_batches) {
  PipelineSchedule schedule(stages);
  for (size_t stage = 0; stage < stages; ++stage) {
    const size_t in_flight =
        order == PipelineOrder::kGpipe ? micro_batches : stages - stage;
    size_t forward = 0;
    for (size_t backward = 0; backward < micro_batches; ++backward) {
      while (forward < std::min(micro_batches, backward + in_flight)) {
        schedule[stage].push_back({false, forward++});
      }
      schedule[stage].push_back({true, backward});
    }
  }
  return schedule;
}

absl::StatusOr<StageSchedule> ParseStageSchedule(absl::string_view text) {
  StageSchedule passes;
  for (const absl::string_view word :
       absl::StrSplit(text, absl::ByAnyChar(" \n"), absl::SkipEmpty())) {
    MicroPass pass = {word[0] == 'B'};
    if (!absl::SimpleAtoi(word.substr(1), &pass.micro_batch) ||
        word != pass.ToString()) {
      return absl::InvalidArgumentError(absl::StrCat(
          "expected a pass such as F0 or B3, not `", Printable(word, 32), "`"));
    }
    passes.push_back(pass);
  }
  return passes;
}

absl::StatusOr<size_t> SimulatePipeline(const PipelineSchedule& schedule,
                                        size_t micro_batches) {
  const size_t stages = schedule.size();
  const size_t passes = 2 * micro_batches;
  for (size_t stage = 0; stage < stages; ++stage) {
    PARAMO_RETURN_IF_ERROR(
        CheckEachPassOnce(schedule[stage], stage, micro_batches));
  }
  std::vector done(stages, std::vector<bool>(passes));
  std::vector<size_t> next(stages);
  size_t ticks = 0;
  for (;; ++ticks) {
    std::vector<size_t> ready;
    for (size_t stage = 0; stage < stages; ++stage) {
      if (next[stage] < passes &&
          HasInput(done, stage, schedule[stage][next[stage]])) {
        ready.push_back(stage);
      }
    }
    if (ready.empty()) break;
    for (const size_t stage : ready) {
      done[stage][PassIndex(schedule[stage][next[stage]++])] = true;
    }
  }
  std::vector<std::string> blocked;
  for (size_t stage = 0; stage < stages; ++stage) {
    if (next[stage] == passes) continue;
    blocked.push_back(absl::StrCat("stage ", stage, " waits at ",
                                   schedule[stage][next[stage]].ToString()));
  }
  if (blocked.empty()) return ticks;
  return absl::InvalidArgumentError("deadlock: " +
                                    absl::StrJoin(blocked, ", "));
}

std::vector<size_t> SplitByCost(const std::vector<size_t>& widths,
                                size_t stages) {
  struct Candidate {
    uint64_t cost = UINT64_MAX;  // of the busiest stage
    std::vector<size_t> counts;
  };
  // best[n] splits the first n layers among the stages so far.
  std::vector<Candidate> best(widths.size());
  best[0].cost = 0;
  for (size_t stage = 0; stage < stages; ++stage) {
    std::vector<Candidate> next(widths.size());
    for (size_t end = 1; end < widths.size(); ++end) {
      uint64_t own = 0;
      for (size_t begin = end; begin-- > 0;) {
        // A layer takes three matrix products; the first has no input gradient.
        own += widths[begin] * widths[begin + 1] * (begin == 0 ? 2 : 3);
        const uint64_t cost = std::max(own, best[begin].cost);
        if (cost >= next[end].cost) continue;
        next[end] = {cost, best[begin].counts};
        next[end].counts.push_back(end - begin);
      }
    }
    best = std::move(next);
  }
  return best.back().counts;
}

}  // namespace paramo
