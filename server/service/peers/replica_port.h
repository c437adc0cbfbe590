// What a shard's replica asks of the world, answered by this server: its log,
// its links to peers, its line to the coordinator.
#pragma once

#include <utility>
#include <vector>

#include "common/metrics/metrics.h"
#include "server/log/log.h"
#include "server/service/control/report_board.h"
#include "server/service/peers/peer_links.h"
#include "server/service/peers/rebuild_limiter.h"
#include "server/service/peers/replica_io.h"
#include "server/service/storage/server_log.h"
#include "server/service/storage/storage_monitor.h"
#include "server/shard/shard_port.h"

namespace paramo {

// What all ports of a server share; all of it outlives them.
struct ReplicaWorld {
  Log* log = nullptr;
  PeerLinks* links = nullptr;
  ReplicaIo* io = nullptr;
  ReportBoard* reports = nullptr;
  // The others may be null.
  DiskGuard* disk = nullptr;
  const StorageMonitor* monitor = nullptr;
  const PushPacer* pacer = nullptr;
  RebuildLimiter* rebuilds = nullptr;
  Counter* resent_bytes = nullptr;
  CopyMeter* copies = nullptr;
};

// Owned by the server, one for each shard. Used on the shard's strand.
class ReplicaPort final : public ShardPort {
 public:
  ReplicaPort(const ReplicaWorld& world, ServerLog& log, ShardId shard)
      : world_(world), log_(log), shard_(shard) {}

  bool HasRoom(size_t bytes) const override {
    return world_.log->HasRoom(bytes) &&
           (world_.monitor == nullptr || !world_.monitor->log_is_full());
  }
  absl::Status CheckDisk() const override {
    const bool full = world_.disk != nullptr && world_.disk->full();
    return full ? world_.disk->Check() : absl::OkStatus();
  }
  bool AdmitDelete(size_t key_bytes) const override {
    return world_.disk != nullptr && world_.disk->AdmitDelete(key_bytes);
  }
  bool IsShortOfLog() const override {
    return world_.monitor != nullptr && world_.monitor->log_is_short();
  }
  void ReadStore(std::function<void()> read) override {
    world_.io->ReadStore(std::move(read));
  }
  absl::Duration ReserveDeletion(absl::Duration cpu_time,
                                 absl::Duration now) override {
    return world_.io->deletion_share().Charge(cpu_time, now);
  }
  void Release(Lsn lsn) override { world_.log->Release(shard_, lsn); }

  void NoteStopped() override { world_.io->NoteStopped(shard_); }
  void Wipe() override { world_.io->Wipe(shard_); }
  void WipeLeftover() override { world_.io->Wipe(shard_, /*leftover=*/true); }

  void FetchRows(ColdTables rows,
                 std::function<void(FetchedRows)> done) override {
    world_.io->FetchRows(shard_, std::move(rows), std::move(done));
  }

  bool WriteLog(const Record& record, Durability level) override;
  void SavePromise(const Promise& promise) override {
    log_.Expect(shard_);  // a truncation in the new term waits for the log
    world_.io->SavePromise(shard_, promise);
  }
  void Send(const ReplicaId& to, PeerMessage message) override {
    if (message.kind == PeerMessage::Kind::kAck && world_.pacer != nullptr) {
      message.sum = static_cast<uint64_t>(world_.pacer->own_pressure() * 1e6);
    }
    if (message.kind == PeerMessage::Kind::kAck && world_.rebuilds != nullptr) {
      message.sum_lsn = static_cast<uint64_t>(world_.rebuilds->urgency() * 1e6);
    }
    world_.links->Send(to, std::move(message));
  }
  void CountResent(size_t bytes) override {
    if (world_.resent_bytes != nullptr) world_.resent_bytes->Add(bytes);
  }
  void CountCopied(size_t bytes) override {
    if (world_.copies == nullptr) return;
    world_.copies->Count(shard_, CopyMeter::Source::kLog, bytes);
  }
  void Report(const ReplicaReport& report) override {
    world_.reports->Add(report);
  }
  void ReadLog(const ReplicaId& peer, Lsn from, size_t bytes_max) override {
    world_.io->ReadLog(shard_, peer, from, bytes_max);
  }
  void SendCheckpoint(const ReplicaId& learner) override {
    world_.io->SendCheckpoint(shard_, learner);
  }
  size_t GrantToLearner(const ReplicaId& learner, size_t bytes_min,
                        size_t bytes_max) override {
    if (world_.rebuilds == nullptr) return bytes_max;
    return world_.rebuilds->GrantRecords(learner.server, bytes_min, bytes_max);
  }

 private:
  const ReplicaWorld world_;
  ServerLog& log_;
  const ShardId shard_;
};

}  // namespace paramo
