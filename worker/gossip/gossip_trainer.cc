#include "worker/gossip/gossip_trainer.h"

#include "absl/strings/str_format.h"
#include "absl/time/clock.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/config/json.h"
#include "worker/step/client_status.h"
#include "worker/step/trace.h"

namespace paramo {
namespace {

constexpr absl::Duration kProgressInterval = absl::Milliseconds(100);

}  // namespace

absl::Status GossipTrainer::Run() {
  Gossip& gossip = options_.gossip;
  LogInfo("listening; start other peers with --seeds %s", gossip.address());
  Report("listening");
  if (const size_t peers = options_.work.job.workers; peers > 1) {
    LogInfo("the job file has `workers: %d`, so the job starts with %d peers",
            peers, peers);
  }
  absl::Status status = FromClient(gossip.Join(options_.model.values()));
  if (absl::IsFailedPrecondition(status)) {
    return Annotate(status,
                    "all peers need the same job file and data, and all "
                    "starting peers the same --load-weights");
  }
  PARAMO_RETURN_IF_ERROR(status);
  status = Train();
  if (status.ok()) status = FromClient(gossip.Finish(options_.model.values()));
  if (absl::IsCancelled(status)) {
    PARAMO_RETURN_IF_ERROR(Save());
    return absl::CancelledError(absl::StrCat(
        "stopped by a signal at step ", step_, "; any other peers continue"));
  }
  PARAMO_RETURN_IF_ERROR(status);
  epoch_ = static_cast<double>(options_.work.job.epochs);
  PARAMO_RETURN_IF_ERROR(Save());
  PARAMO_RETURN_IF_ERROR(Evaluate());
  Report("result");
  return absl::OkStatus();
}

absl::Status GossipTrainer::Train() {
  const JobFile& job = options_.work.job;
  const GossipState start = options_.gossip.state();
  step_ = start.step * job.gossip.interval;
  LogInfo("joined job %s at step %d", job.job, step_);
  PARAMO_ASSIGN_OR_RETURN(const auto trace,
                          Trace::Open(options_.trace_dir, job.job, start.rank));
  StepMeter meter(trace.get());
  absl::Duration reported_at = -absl::InfiniteDuration();
  while (const std::optional<double> epoch = batches_.EpochAt(step_)) {
    if (options_.stop) return absl::CancelledError();
    epoch_ = *epoch;
    if (epoch_ >= metric_epoch_ + 1) PARAMO_RETURN_IF_ERROR(Evaluate());
    PARAMO_RETURN_IF_ERROR(Step(meter));
    if (step_ % job.checkpoint_steps == 0) {
      if (const absl::Status saved = Save(); !saved.ok()) {
        LogWarning("cannot save step %d: %s", step_, ToString(saved));
      }
    }
    if (time_.Now() - reported_at < kProgressInterval) continue;
    reported_at = time_.Now();
    recent_ = meter.Summarize(reported_at);
    Report("progress");
  }
  recent_ = meter.Summarize(time_.Now());
  return absl::OkStatus();
}

absl::Status GossipTrainer::Step(StepMeter& meter) {
  const absl::Duration began = time_.Now();
  const GossipState group = options_.gossip.state();
  Batch batch;
  PARAMO_RETURN_IF_ERROR(
      batches_.Read(step_, group.rank, group.peers.size(), batch));
  const absl::Duration read = time_.Now();
  double loss = 0;
  if (batch.size > 0) {
    PARAMO_ASSIGN_OR_RETURN(loss, options_.model.Step(batch, step_));
  }
  examples_ += batch.size;
  shown_progress_.AddStep(epoch_, batch.size, loss);
  absl::SleepFor(slowdown_.DelayAfter(time_.Now() - read));
  const absl::Duration computed = time_.Now();
  if (++step_ % options_.work.job.gossip.interval == 0) {
    PARAMO_RETURN_IF_ERROR(
        FromClient(options_.gossip.Mix(options_.model.values())));
  }
  const absl::Duration now = time_.Now();
  StepTimes times;
  times.Add(StepPhase::kInput, began, read);
  times.Add(StepPhase::kCompute, read, computed);
  times.Add(StepPhase::kWait, computed, now);
  if (batch.size > 0) meter.Add(now, loss, now - began, times);
  return absl::OkStatus();
}

absl::Status GossipTrainer::Evaluate() {
  PARAMO_ASSIGN_OR_RETURN(metric_, options_.model.Evaluate());
  metric_epoch_ = static_cast<uint64_t>(epoch_);
  LogInfo("after epoch %d of %d: %s %.4f", metric_epoch_,
          options_.work.job.epochs, options_.work.metric_name, metric_);
  LogInfo(
      "mean step: input %.1f ms, compute %.1f ms, waiting for peers %.1f ms",
      recent_.input_ms, recent_.compute_ms, recent_.wait_ms);
  const GossipState group = options_.gossip.state();
  if (group.clipped + group.rejected > 0) {
    LogWarning("%d received models were clipped so far, and %d were not finite",
               group.clipped, group.rejected);
  }
  return absl::OkStatus();
}

absl::Status GossipTrainer::Save() const {
  if (options_.weights_file.empty()) return absl::OkStatus();
  return options_.model.Save(options_.weights_file);
}

void GossipTrainer::Report(const char* event) const {
  if (options_.json == nullptr) return;
  const GossipState group = options_.gossip.state();
  const JsonValue line =
      JsonValue::Object({{"event", event},
                         {"address", options_.gossip.address()},
                         {"metric_name", options_.work.metric_name},
                         {"metric", metric_},
                         {"metric_epoch", metric_epoch_},
                         {"epoch", epoch_},
                         {"step", step_},
                         {"examples", examples_},
                         {"loss", recent_.loss},
                         {"step_ms_p50", recent_.step_ms_p50},
                         {"step_ms_p99", recent_.step_ms_p99},
                         {"input_ms", recent_.input_ms},
                         {"compute_ms", recent_.compute_ms},
                         {"wait_ms", recent_.wait_ms},
                         {"peers", group.peers.size()},
                         {"unreachable", group.unreachable.size()},
                         {"clipped", group.clipped},
                         {"rejected", group.rejected},
                         {"bytes_sent", group.bytes_sent}});
  absl::FPrintF(options_.json, "%s\n", line.Dump());
  std::fflush(options_.json);
}

}  // namespace paramo
