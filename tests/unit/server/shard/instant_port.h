// The world of a shard that has no server around it.
#pragma once

#include <functional>
#include <utility>
#include <vector>

#include "common/clock/cpu_share.h"
#include "server/shard/shard.h"

namespace paramo {

// A log and a metadata store that need no time, and no peers.
class InstantPort : public ShardPort {
 public:
  bool HasRoom(size_t) const override { return true; }
  bool IsShortOfLog() const override { return short_of_log_; }
  absl::Status CheckDisk() const override {
    return disk_full_ ? absl::ResourceExhaustedError("the disk is full")
                      : absl::OkStatus();
  }
  bool AdmitDelete(size_t) const override { return true; }
  void Release(Lsn lsn) override { released_ = lsn; }
  void NoteStopped() override {}
  void Wipe() override {
    ++wipes_;
    log_.clear();
    shard_->Post([this] { shard_->Wiped(); });
  }
  void FetchRows(ColdTables rows,
                 std::function<void(FetchedRows)> done) override {
    fetches_.push_back({std::move(rows), std::move(done)});
    if (!fetches_held_) GoFetches();
  }
  void ReadStore(std::function<void()> read) override {
    if (jobs_ == nullptr) return read();
    jobs_->push_back(std::move(read));
  }
  absl::Duration ReserveDeletion(absl::Duration cpu_time,
                                 absl::Duration now) override {
    return deletion_share_ == nullptr ? absl::ZeroDuration()
                                      : deletion_share_->Charge(cpu_time, now);
  }
  bool WriteLog(const Record& record, Durability level) override {
    // A copy: a log does not keep the request that a push came with.
    log_.push_back({record.header, Rope::FromString(record.payload.Flatten())});
    if (buffered_ && level != Durability::kSynced) return true;
    if (!held_) Tell(record.lsn());
    return false;
  }
  void SavePromise(const Promise& promise) override {
    shard_->Post([this, promise] {
      shard_->WithReplica([&](Replica& replica, absl::Duration now) {
        replica.OnPromiseSaved(promise, now);
      });
    });
  }
  void Send(const ReplicaId&, PeerMessage message) override {
    sent_.push_back(std::move(message));
  }
  void Report(const ReplicaReport& report) override {
    reports_.push_back(report);
  }
  void ReadLog(const ReplicaId&, Lsn, size_t) override {}
  void SendCheckpoint(const ReplicaId& learner) override {
    if (send_checkpoint_) send_checkpoint_(learner);
  }

  void SetShard(Shard* shard) { shard_ = shard; }
  // Background work is added to `jobs` instead of running at once.
  void DeferJobsTo(std::vector<std::function<void()>>* jobs) { jobs_ = jobs; }
  void PaceDeletions(CpuShare* share) { deletion_share_ = share; }
  void FillDisk() { disk_full_ = true; }
  void SetShortOfLog(bool is_short) { short_of_log_ = is_short; }
  void SetCheckpointSender(std::function<void(const ReplicaId&)> send) {
    send_checkpoint_ = std::move(send);
  }
  // Records count as written at once, as in the log's mapped buffer.
  void Buffer() { buffered_ = true; }
  // Until Go, nothing that is written counts as written.
  void Hold() { held_ = true; }
  // But for these last ones.
  void TellAllBut(size_t records) { Tell(log_.back().lsn() - records); }
  void Go() {
    held_ = false;
    Tell(log_.back().lsn());
  }
  // Where FetchRows finds rows.
  void SetStore(std::function<FetchedRows(const ColdTables&)> store) {
    store_ = std::move(store);
  }
  // Until GoFetches, nothing that is asked of the store is answered.
  void HoldFetches() { fetches_held_ = true; }
  void GoFetches() {
    fetches_held_ = false;
    while (!fetches_.empty()) {
      const auto [rows, done] = std::move(fetches_.front());
      fetches_.erase(fetches_.begin());
      ++fetches_done_;
      done(store_(rows));
    }
  }
  int fetches() const { return fetches_done_; }

  const std::vector<Record>& log() const { return log_; }
  const std::vector<PeerMessage>& sent() const { return sent_; }
  const std::vector<ReplicaReport>& reports() const { return reports_; }
  Lsn released() const { return released_; }
  int wipes() const { return wipes_; }

 private:
  void Tell(Lsn lsn) {
    shard_->Post([this, lsn] {
      shard_->WithReplica([&](Replica& replica, absl::Duration now) {
        replica.OnLogged(lsn, Durability::kWritten, now);
        replica.OnLogged(lsn, Durability::kSynced, now);
      });
    });
  }

  Shard* shard_ = nullptr;
  std::vector<std::function<void()>>* jobs_ = nullptr;
  CpuShare* deletion_share_ = nullptr;
  bool held_ = false;
  bool buffered_ = false;
  bool short_of_log_ = false;
  bool disk_full_ = false;
  std::function<void(const ReplicaId&)> send_checkpoint_;
  std::function<FetchedRows(const ColdTables&)> store_;
  bool fetches_held_ = false;
  std::vector<std::pair<ColdTables, std::function<void(FetchedRows)>>> fetches_;
  int fetches_done_ = 0;
  std::vector<Record> log_;
  std::vector<ReplicaReport> reports_;
  std::vector<PeerMessage> sent_;
  Lsn released_ = 0;
  int wipes_ = 0;
};

}  // namespace paramo
