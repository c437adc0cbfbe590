#include "server/service/peers/replica_io.h"

#include <pthread.h>

#include <algorithm>
#include <utility>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/resources.h"
#include "common/base/status.h"
#include "paramo/v1/shard_state.pb.h"
#include "server/shard/shard.h"

namespace paramo {
namespace {

std::string PromiseKey(ShardId shard) {
  return absl::StrCat("promise/", shard);
}

// The value is empty, or one of the two below.
constexpr absl::string_view kStoppedPrefix = "stopped/";
std::string StoppedKey(ShardId shard) {
  return absl::StrCat(kStoppedPrefix, shard);
}
constexpr char kRowsLost[] = "rows lost";
constexpr char kLeftoverNote[] = "leftover";

std::string Encode(const Promise& promise) {
  v1::StoredPromise proto;
  proto.set_epoch(promise.epoch);
  proto.set_term(promise.term);
  proto.set_primary(promise.primary);
  return proto.SerializeAsString();
}

}  // namespace

absl::StatusOr<Promise> ReplicaIo::LoadPromise(const MetaStore& meta,
                                               ShardId shard) {
  PARAMO_ASSIGN_OR_RETURN(std::optional<std::string> bytes,
                          meta.Get(PromiseKey(shard)));
  if (!bytes.has_value()) return Promise();
  v1::StoredPromise proto;
  if (!proto.ParseFromString(*bytes)) {
    return absl::DataLossError(
        absl::StrCat("the promise of shard ", shard, " cannot be read"));
  }
  return Promise{proto.epoch(), proto.term(), proto.primary()};
}

absl::StatusOr<ReplicaIo::Ending> ReplicaIo::HowEnded(const MetaStore& meta,
                                                      ShardId shard) {
  PARAMO_ASSIGN_OR_RETURN(const std::optional<std::string> note,
                          meta.Get(StoppedKey(shard)));
  if (!note.has_value()) return Ending::kNone;
  if (*note == kLeftoverNote) return Ending::kLeftover;
  return *note == kRowsLost ? Ending::kRowsLost : Ending::kStopped;
}

absl::Status ReplicaIo::NoteRowsLost(MetaStore& meta,
                                     const std::vector<ShardId>& shards) {
  std::map<std::string, std::string> notes;
  for (const ShardId shard : shards) notes[StoppedKey(shard)] = kRowsLost;
  return meta.PutAll(notes);
}

absl::Status ReplicaIo::ForgetEnding(MetaStore& meta, ShardId shard) {
  return meta.Delete(StoppedKey(shard));
}

absl::StatusOr<std::set<ShardId>> ReplicaIo::EndedShards(
    const MetaStore& meta) {
  std::set<ShardId> shards;
  PARAMO_RETURN_IF_ERROR(meta.Scan(
      kStoppedPrefix, [&](absl::string_view key, absl::string_view note) {
        ShardId shard = 0;
        if (note != kLeftoverNote &&
            absl::SimpleAtoi(key.substr(kStoppedPrefix.size()), &shard)) {
          shards.insert(shard);
        }
        return absl::OkStatus();
      }));
  return shards;
}

ReplicaIo::ReplicaIo(MetaStore& meta, RowStore& rows, ServerLog& log,
                     PeerLinks& links,
                     std::function<void(absl::Status)> on_failed,
                     Options options)
    : meta_(meta),
      rows_(rows),
      log_(log),
      counters_(options.counters),
      copies_(options.copies),
      sender_(links, options.troubles, options.rebuilds, options.copies,
              options.checkpoint_threads),
      taker_({.rows = &rows,
              .buffer_bytes = options.checkpoint_buffer_bytes,
              .post = std::bind_front(&ReplicaIo::Post, this),
              .check_disk = std::move(options.check_disk),
              // The state that is replaced may have records with it, which the
              // log has again, but perhaps not on the disk.
              .before_install = [&log] { return log.Sync(); },
              .threads = options.checkpoint_threads,
              .may_copy = std::move(options.may_copy)}),
      on_failed_(std::move(on_failed)),
      // Each thread waits for one shard's batch of reads, which may be small.
      readers_("row-fetch", std::clamp(4 * AvailableCpus(), 8, 32)),
      scanners_("row-scan", std::clamp(AvailableCpus(), 2, 8)),
      deletion_share_(AvailableCpus()) {}

ReplicaIo::~ReplicaIo() { Stop(); }

void ReplicaIo::Start(std::vector<Shard*> shards) {
  shards_ = std::move(shards);
  thread_ = std::thread([this] { Run(); });
}

void ReplicaIo::Stop() {
  {
    MutexLock lock(mu_);
    stopping_ = true;
    wake_.NotifyAll();
  }
  if (thread_.joinable()) thread_.join();
  sender_.Stop();
  taker_.Stop();
  readers_.Stop();
  scanners_.Stop();
  MutexLock lock(mu_);
  jobs_.clear();  // they may hold files of the store
}

void ReplicaIo::Post(std::function<void()> job) {
  MutexLock lock(mu_);
  jobs_.push_back(std::move(job));
  wake_.NotifyAll();
}

// CANCELLED if the server stops first.
absl::Status ReplicaIo::RetryWhileDiskFull(
    absl::FunctionRef<absl::Status()> write) {
  constexpr absl::Duration kRetryInterval = absl::Milliseconds(50);
  absl::Status status = write();
  if (absl::IsResourceExhausted(status)) {
    LogWarning("replicas are waiting for disk space: %s", ToString(status));
  }
  while (absl::IsResourceExhausted(status)) {
    {
      MutexLock lock(mu_);
      if (!stopping_) wake_.WaitFor(mu_, kRetryInterval);
      if (stopping_) return absl::CancelledError();
    }
    status = write();
  }
  return status;
}

void ReplicaIo::SavePromise(ShardId shard, const Promise& promise) {
  MutexLock lock(mu_);
  promises_[shard] = promise;
  wake_.NotifyAll();
}

void ReplicaIo::NoteStopped(ShardId shard) {
  MutexLock lock(mu_);
  jobs_.push_back([this, shard] {
    absl::Status noted = meta_.Put(StoppedKey(shard), "");
    if (!noted.ok()) LogError("noting a stopped replica: %s", ToString(noted));
  });
  wake_.NotifyAll();
}

void ReplicaIo::Wipe(ShardId shard, bool leftover) {
  MutexLock lock(mu_);
  jobs_.push_back([this, shard, leftover] {
    const absl::Status wiped =
        RetryWhileDiskFull([&] { return WipeNow(shard, leftover); });
    if (absl::IsCancelled(wiped)) return;
    if (!wiped.ok()) {
      return on_failed_(Annotate(wiped, absl::StrCat("wiping shard ", shard)));
    }
    Shard* target = shards_[shard];
    target->Post([target] { target->Wiped(); });
  });
  wake_.NotifyAll();
}

// Noted until it is done: a crash in between leaves a part of what was here,
// and the next start wipes it again.
absl::Status ReplicaIo::WipeNow(ShardId shard, bool leftover) {
  PARAMO_ASSIGN_OR_RETURN(const Ending ending, HowEnded(meta_, shard));
  if (ending == Ending::kNone) {
    PARAMO_RETURN_IF_ERROR(
        meta_.Put(StoppedKey(shard), leftover ? kLeftoverNote : ""));
  }
  FaultPoint("server.wipe.noted");
  taker_.Forget(shard);
  const MarkRecord mark =
      MakeMark(RecordKind::kRestart, shard, /*epoch=*/0, /*history=*/0,
               /*lsn=*/0, /*crc=*/0);
  PARAMO_RETURN_IF_ERROR(
      log_.log()
          .Append(mark.header, {mark.piece()}, Durability::kSynced)
          .status());
  PARAMO_RETURN_IF_ERROR(log_.SyncAndTell(shard));
  FaultPoint("server.wipe.logged");
  PARAMO_RETURN_IF_ERROR(rows_.DropShard(shard));
  FaultPoint("server.wipe.dropped");
  return ForgetEnding(meta_, shard);
}

void ReplicaIo::ReadLog(ShardId shard, const ReplicaId& peer, Lsn from,
                        size_t bytes_max) {
  uint64_t cost = log_.log().BytesFrom(shard, from);
  if (copies_ != nullptr) cost = copies_->EstimateCatchUpBytes(cost);
  const bool copy = shards_[shard]->checkpoints().IsCheaper(peer, cost);
  MutexLock lock(mu_);
  jobs_.push_back([this, shard, peer, from, bytes_max, copy] {
    absl::StatusOr<std::vector<Record>> read =
        copy ? absl::OutOfRangeError("a checkpoint is cheaper")
             : log_.log().Read(shard, from, bytes_max);
    if (!read.ok() && !absl::IsOutOfRange(read.status())) {
      LogError(
          "reading the log of shard %d for server %d: %s; the disk is damaged: "
          "replace it when every shard has another replica in sync (this one "
          "gets a checkpoint)",
          shard, peer.server, ToString(read.status()));
    }
    Shard* target = shards_[shard];
    target->Post([target, peer, read = std::move(read)]() mutable {
      target->WithReplica([&](Replica& replica, absl::Duration now) {
        if (read.ok()) {
          replica.OnLogRead(peer, *std::move(read), now);
        } else {
          replica.OnLogCut(peer, now);  // what is in memory is whole
        }
      });
    });
  });
  wake_.NotifyAll();
}

void ReplicaIo::SendCheckpoint(ShardId shard, const ReplicaId& learner) {
  sender_.Send(*shards_[shard], learner);
}

void ReplicaIo::FetchRows(ShardId shard, ColdTables rows,
                          std::function<void(FetchedRows)> done) {
  if (counters_ != nullptr) {
    counters_->fetches_running.fetch_add(1, std::memory_order_relaxed);
  }
  readers_.Run([this, shard, rows = std::move(rows), done = std::move(done)] {
    const SteadyClock clock;
    const absl::Duration began = clock.Now();
    FetchedRows fetched = paramo::FetchRows(rows_, shard, rows);
    // Replay would fetch the same rows, on at least four threads.
    if (counters_ != nullptr) {
      counters_->replay_work_ns.fetch_add(
          absl::ToInt64Nanoseconds(clock.Now() - began) / 4,
          std::memory_order_relaxed);
      counters_->fetches_running.fetch_sub(1, std::memory_order_relaxed);
    }
    done(std::move(fetched));
  });
}

void ReplicaIo::TakeCheckpoint(std::string bytes,
                               std::function<void(absl::Status)> done) {
  MutexLock lock(mu_);
  jobs_.push_back([this, bytes = std::move(bytes), done = std::move(done)] {
    v1::CheckpointPart part;
    if (!part.ParseFromString(bytes) || part.shard() >= shards_.size()) {
      return done(absl::InvalidArgumentError("not a part of a checkpoint"));
    }
    Shard& shard = *shards_[part.shard()];
    taker_.Take(shard, std::move(part), done);
  });
  wake_.NotifyAll();
}

void ReplicaIo::Run() {
  pthread_setname_np(pthread_self(), "replica-io");
  const SteadyClock clock;
  absl::Duration next_tick = clock.Now();
  for (;;) {
    if (clock.Now() >= next_tick) {
      taker_.Tick();
      next_tick = clock.Now() + CheckpointTaker::kTickPeriod;
    }
    std::map<ShardId, Promise> promises;
    std::function<void()> job;
    {
      MutexLock lock(mu_);
      if (stopping_) return;
      if (promises_.empty() && jobs_.empty()) {
        if (taker_.busy()) {
          wake_.WaitFor(mu_, next_tick - clock.Now());
        } else {
          wake_.Wait(mu_);
        }
        continue;
      }
      promises = std::exchange(promises_, {});
      if (promises.empty()) {
        job = std::move(jobs_.front());
        jobs_.pop_front();
      }
    }
    if (job) {
      job();
    } else {
      SavePromises(promises);
    }
  }
}

// Waits while the disk is full. Jobs wait too, because they must not overtake
// the promises that came before them.
void ReplicaIo::SavePromises(const std::map<ShardId, Promise>& promises) {
  std::map<std::string, std::string> entries;
  for (const auto& [shard, promise] : promises) {
    entries[PromiseKey(shard)] = Encode(promise);
  }
  const absl::Status saved =
      RetryWhileDiskFull([&] { return meta_.PutAll(entries); });
  if (absl::IsCancelled(saved)) return;
  if (!saved.ok()) return on_failed_(Annotate(saved, "storing promises"));
  for (const auto& [shard, promise] : promises) {
    Shard* target = shards_[shard];
    target->Post([target, promise = promise] {
      target->WithReplica([&](Replica& replica, absl::Duration now) {
        replica.OnPromiseSaved(promise, now);
      });
    });
    taker_.OnConfigured(*target);
  }
}

}  // namespace paramo
