#include "worker/job/step_scale.h"

#include <algorithm>
#include <cmath>

#include "common/base/log.h"
#include "common/rules/rule_table.h"

namespace paramo {
namespace {

// Adam's steps have a fixed size. W steps go W times as far as one step where
// their gradients agree, and sqrt(W) times as far where they are noise. Both
// constants come from the trials in docs/adr/0034-steps-scale-with-workers.md.
constexpr double kShareExponent = 0.75;
constexpr double kWarmupSteps = 30;

bool IsLinearRule(const JobFile& job) {
  return FindRule(job.rule)->step_size == StepSize::kProportional;
}

bool HasCoupledDecay(const JobFile& job) {
  const auto decay = job.rule_params.find("weight_decay");
  return decay != job.rule_params.end() && decay->second > 0 &&
         !FindRule(job.rule)->decouples_decay;
}

}  // namespace

StepScale::StepScale(const JobFile& job, const Sync& sync, size_t examples)
    : job_(job),
      has_rounds_(sync.has_rounds()),
      steps_in_flight_(has_rounds_ ? 1 : 1.0 + job.prefetch_staleness),
      lanes_(job.Plan(examples), job.replicas()) {}

float StepScale::ComputeGradientFactor(const Batch& batch) {
  // The rounds of a dense model stay equal to those of the other strategies.
  if ((has_rounds_ && job_.dense()) || job_.ftrl_takes_means) return 1;
  size_t examples = batch.size;
  if (has_rounds_) {
    // The planned round, because clocks leave the plan when a worker fails.
    const BatchId id = {batch.number >> 32,
                        static_cast<uint32_t>(batch.number)};
    examples = lanes_.CountExamples(lanes_.At(lanes_.StepOf(id)));
  }
  // JobFile::TableRule converts the settings of a dense model instead.
  if (job_.rule == "ftrl" && !job_.dense()) return static_cast<float>(examples);
  // A share of the global batch keeps the optimizer's state valid for any
  // number of workers. But a linear rule gets its share through the rate, and
  // the servers add a whole coupled decay to every push.
  const bool keeps_mean =
      !has_rounds_ && (IsLinearRule(job_) || HasCoupledDecay(job_));
  const size_t unit = keeps_mean ? job_.worker_batch() : job_.global_batch;
  return static_cast<float>(examples) / static_cast<float>(unit);
}

double StepScale::ComputeRateFactor(uint64_t clock) const {
  if (has_rounds_) return 1;
  const double share = 1 / static_cast<double>(job_.workers);
  if (IsLinearRule(job_)) return share / steps_in_flight_;
  if (FindRule(job_.rule)->step_size == StepSize::kFixed) {
    return std::pow(share, kShareExponent);
  }
  // The sum of squares grows with the number of pushes, so only the first,
  // large steps need damping. A short job warms up for a third of its steps.
  const double steps =
      share *
      static_cast<double>(lanes_.plan().batches_per_epoch() * job_.epochs);
  const double warmup = std::min(kWarmupSteps * steps_in_flight_, steps / 3);
  return std::lerp(share / steps_in_flight_, 1.0,
                   std::min(1.0, static_cast<double>(clock) / warmup));
}

// Every step moves all weights of a layer, so late gradients make a layer
// oscillate first. Rows would only learn more slowly at this rate.
double StepScale::ComputeTensorRateFactor(uint64_t clock) const {
  const double factor = ComputeRateFactor(clock);
  return IsLinearRule(job_) ? factor : factor / steps_in_flight_;
}

// A row that few workers update at once takes as many steps as with one worker.
bool StepScale::SparesRareRows() const {
  return !has_rounds_ && job_.workers > 1 &&
         FindRule(job_.rule)->step_size == StepSize::kFixed;
}

void AdoptGradientScale(uint64_t trained, JobFile& job) {
  // Versions 2 and 3 differ only in rates, which leave no trace in the state.
  if (trained != 1) return;
  if (job.rule == "ftrl") {
    job.ftrl_takes_means = true;
    LogInfo(
        "the model was trained with version 1 of the job file, so ftrl keeps "
        "getting the mean gradient of a batch, and not the sum");
    return;
  }
  const bool divides_gradients = !job.sync.has_rounds() && job.workers > 1 &&
                                 !IsLinearRule(job) && !HasCoupledDecay(job);
  if (!divides_gradients) return;
  LogWarning(
      "the model was trained with version 1 of the job file. If that was under "
      "ssp or async too, its optimizer state makes the steps of existing rows "
      "up to %d times smaller; train a new model if this one learns too slowly",
      job.workers);
}

}  // namespace paramo
