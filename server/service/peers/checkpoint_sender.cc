#include "server/service/peers/checkpoint_sender.h"

#include <algorithm>
#include <chrono>
#include <future>
#include <string>

#include "absl/functional/function_ref.h"
#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "paramo/v1/shard_state.pb.h"
#include "server/service/run_on.h"
#include "server/shard/shard.h"
#include "server/table/admission.h"
#include "server/table/table_scan.h"

namespace paramo {
namespace {

constexpr int kCopiesPerServerMin = 4;

// Replication shares the link and waits behind one part of each copy.
constexpr size_t kPartBytes = size_t{1} << 20;
constexpr size_t kStrandBatchBytes = size_t{256} << 10;

// A timeout starts the whole copy again, and the link notices a broken stream
// by itself. The learner loads the whole shard before it responds to the last
// part.
constexpr absl::Duration kPartTimeout = absl::Minutes(10);

constexpr absl::Duration kFullDiskPause = absl::Milliseconds(250);

// The learner abandons a checkpoint after a minute without a part.
constexpr absl::Duration kKeepAlivePeriod = absl::Seconds(10);

// One checkpoint. It reads the next part while the last one is on its way.
class Copy {
 public:
  Copy(Shard& shard, const ReplicaId& learner, Epoch term, PeerLinks& links,
       RebuildLimiter* limiter, CopyMeter* meter,
       const std::atomic<bool>& stopping)
      : shard_(shard),
        learner_(learner),
        term_(term),
        links_(links),
        limiter_(limiter),
        meter_(meter),
        stopping_(stopping) {}

  absl::Status Run(CheckpointTransfer::Checkpoint& checkpoint) {
    part_.set_state(std::move(checkpoint.state));
    PARAMO_RETURN_IF_ERROR(SendPart());
    // The learner may refuse, and listing the keys is not free.
    PARAMO_RETURN_IF_ERROR(AwaitResponse());
    for (const auto& [table, admit_after] : checkpoint.tables) {
      PARAMO_RETURN_IF_ERROR(SendTable(table, admit_after));
    }
    part_.set_last(true);
    PARAMO_RETURN_IF_ERROR(Step(
        [&] { part_.set_newest_deletion(shard_.tables().newest_deletion()); }));
    PARAMO_RETURN_IF_ERROR(SendPart());
    return AwaitResponse();
  }

 private:
  // A table that is dropped meanwhile ends early; the log has the drop.
  absl::Status SendTable(TableId id, uint32_t admit_after) {
    if (!part_.rows().empty()) PARAMO_RETURN_IF_ERROR(SendPart());
    part_.set_table(id);
    TableScan scan(kStrandBatchBytes);
    bool exists = true;
    const auto with_table = [&](auto work) {
      return Step([&] {
        const TableShard* table = shard_.table(id);
        exists = table != nullptr;
        if (exists) work(*table);
      });
    };
    PARAMO_RETURN_IF_ERROR(
        with_table([&](const TableShard& table) { scan.Begin(table); }));
    while (exists && !scan.done()) {
      const size_t part_bytes =
          limiter_ == nullptr
              ? kPartBytes
              : limiter_->PartBytes(learner_.server, kPartBytes);
      scan.set_batch_bytes(std::min(part_bytes, kStrandBatchBytes));
      PARAMO_RETURN_IF_ERROR(scan.Prepare());
      PARAMO_RETURN_IF_ERROR(with_table([&](const TableShard& table) {
        scan.Take(table, [&](absl::string_view record) {
          AppendToCheckpoint(table.format(), record, admit_after,
                             *part_.mutable_rows());
        });
      }));
      if (part_.rows().size() >= part_bytes) PARAMO_RETURN_IF_ERROR(SendPart());
    }
    return absl::OkStatus();
  }

  // Runs `work` on the strand if the checkpoint is still wanted.
  absl::Status Step(absl::FunctionRef<void()> work) {
    bool wanted = !stopping_.load(std::memory_order_relaxed);
    RunSliceOn(shard_, [&] {
      const Replica& replica = shard_.replica();
      wanted = wanted && replica.config().term == term_ &&
               replica.AwaitsCheckpoint(learner_);
      if (wanted) work();
    });
    return wanted ? absl::OkStatus()
                  : absl::CancelledError("it is no longer needed");
  }

  absl::Status SendPart() {
    PARAMO_RETURN_IF_ERROR(AwaitBandwidth());
    PARAMO_RETURN_IF_ERROR(Transmit(part_));
    part_.clear_state();
    part_.mutable_rows()->clear();
    return absl::OkStatus();
  }

  absl::Status AwaitBandwidth() {
    if (limiter_ == nullptr) return absl::OkStatus();
    const Clock& clock = limiter_->clock();
    absl::Duration sent_at = clock.Now();
    while (!limiter_->TrySendPart(learner_.server, part_.ByteSizeLong())) {
      absl::SleepFor(RebuildLimiter::kRetryPeriod);
      PARAMO_RETURN_IF_ERROR(Step([] {}));
      if (parts_sent_ == 0 || clock.Now() - sent_at < kKeepAlivePeriod) {
        continue;
      }
      sent_at = clock.Now();
      v1::CheckpointPart empty;
      PARAMO_RETURN_IF_ERROR(Transmit(empty));
    }
    return absl::OkStatus();
  }

  absl::Status Transmit(v1::CheckpointPart& part) {
    part.set_shard(shard_.id());
    part.set_id(id_);
    part.set_index(parts_sent_++);
    std::string bytes = part.SerializeAsString();
    PARAMO_RETURN_IF_ERROR(AwaitResponse());
    if (meter_ != nullptr) {
      meter_->Count(shard_.id(), CopyMeter::Source::kCheckpoint, bytes.size());
    }
    // Shared with the callback, which may come after the copy has ended.
    const auto responded = std::make_shared<std::promise<absl::Status>>();
    response_ = responded->get_future();
    links_.SendCheckpoint(
        learner_, shard_.id(), std::move(bytes), kPartTimeout,
        [responded](const absl::Status& sent) { responded->set_value(sent); });
    return absl::OkStatus();
  }

  absl::Status AwaitResponse() {
    if (!response_.valid()) return absl::OkStatus();
    while (response_.wait_for(std::chrono::milliseconds(100)) !=
           std::future_status::ready) {
      PARAMO_RETURN_IF_ERROR(Step([] {}));
    }
    return response_.get();
  }

  Shard& shard_;
  const ReplicaId learner_;
  const Epoch term_;
  PeerLinks& links_;
  RebuildLimiter* const limiter_;  // or null
  CopyMeter* const meter_;         // or null
  const std::atomic<bool>& stopping_;
  const uint64_t id_ = MakeRandomId();
  uint32_t parts_sent_ = 0;
  v1::CheckpointPart part_;  // the next one
  std::future<absl::Status> response_;
};

void NoteOutcome(health::Troubles& troubles, ShardId shard, uint32_t server,
                 const absl::Status& sent) {
  const health::Work work = {health::Activity::kCopy, shard, server};
  if (sent.ok()) return troubles.NoteSuccess(work);
  if (absl::IsCancelled(sent)) return;
  troubles.NoteFailure(work,
                       absl::StrCat("shard ", shard, " to server ", server,
                                    ": ", sent.message()),
                       health::kRetryPatience);
}

}  // namespace

void CheckpointSender::Send(Shard& shard, const ReplicaId& learner) {
  MutexLock lock(mu_);
  if (stopping_.load(std::memory_order_relaxed)) return;
  shard.checkpoints().Queue();
  std::unique_ptr<WorkerPool>& pool = pools_[learner.server];
  if (pool == nullptr) {
    pool = std::make_unique<WorkerPool>(
        "checkpoint-send", std::max(copies_max_, kCopiesPerServerMin));
  }
  pool->Run([this, &shard, learner] { Run(shard, learner); });
}

void CheckpointSender::Stop() {
  std::map<uint32_t, std::unique_ptr<WorkerPool>> pools;  // joined at the end
  MutexLock lock(mu_);
  stopping_.store(true, std::memory_order_relaxed);
  pools.swap(pools_);
  wake_.NotifyAll();
}

void CheckpointSender::Run(Shard& shard, const ReplicaId& learner) {
  while (limiter_ != nullptr && !stopping_.load(std::memory_order_relaxed) &&
         !limiter_->TryBeginCheckpoint(learner.server)) {
    absl::SleepFor(RebuildLimiter::kRetryPeriod);
  }
  const CopyId id(&shard, learner);
  {
    // A copy of an earlier term ends at its next step.
    MutexLock lock(mu_);
    while (!running_.insert(id).second) wake_.Wait(mu_);
  }
  CheckpointTransfer::Checkpoint checkpoint;
  Epoch term = 0;
  bool wanted = false;
  RunOn(shard, [&] {
    checkpoint = shard.checkpoints().Begin();
    term = shard.replica().config().term;
    wanted = shard.replica().AwaitsCheckpoint(learner);
  });
  const absl::Status sent =
      wanted ? Copy(shard, learner, term, links_, limiter_, meter_, stopping_)
                   .Run(checkpoint)
             : absl::CancelledError();
  if (troubles_ != nullptr) {
    NoteOutcome(*troubles_, shard.id(), learner.server, sent);
  }
  if (wanted && !sent.ok()) {
    LogInfo("the checkpoint of shard %d for server %d was not taken: %s",
            shard.id(), learner.server, ToString(sent));
  }
  if (absl::IsResourceExhausted(sent) || absl::IsDataLoss(sent)) {
    MutexLock lock(mu_);
    if (!stopping_.load(std::memory_order_relaxed)) {
      wake_.WaitFor(mu_, kFullDiskPause);
    }
  }
  RunOn(shard, [&] {
    shard.checkpoints().End();
    shard.WithReplica([&](Replica& replica, absl::Duration now) {
      if (!wanted || replica.config().term != term) return;
      if (sent.ok()) {
        replica.OnCheckpointSent(learner, checkpoint.lsn, now);
      } else {
        replica.OnCheckpointFailed(learner, now);
      }
    });
  });
  MutexLock lock(mu_);
  running_.erase(id);
  wake_.NotifyAll();
}

}  // namespace paramo
