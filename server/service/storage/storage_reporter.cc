#include "server/service/storage/storage_reporter.h"

#include <algorithm>
#include <utility>

#include "paramo/v1/control.pb.h"
#include "server/log/buffer.h"
#include "server/service/peers/copy_meter.h"
#include "server/service/shard_host.h"
#include "server/store/disk/disk_guard.h"
#include "server/store/row_store.h"

namespace paramo {
namespace {

constexpr absl::Duration kStorageReportPeriod = absl::Seconds(1);
constexpr absl::Duration kFirstReportPoll = absl::Milliseconds(20);
// Files change while they are measured, so the capacity is a median.
constexpr size_t kCapacityReadings = 3;
// The log shrinks to fit, but pushes slow down if it gets less than this.
constexpr uint64_t kLogShareDivisor = 8;
// For a file system that reports no size. Sums over a cluster cannot overflow.
constexpr uint64_t kUnlimitedDiskBytes = uint64_t{1} << 50;

uint64_t Less(uint64_t bytes, uint64_t taken) {
  return bytes - std::min(bytes, taken);
}

// Finds the oldest copy that would get records instead of a checkpoint.
void AddCatchUp(const Log& log, const CopyMeter& meter,
                v1::StorageReport::Copy& copy) {
  Lsn too_old = 0;
  while (too_old + 1 < copy.catch_up_lsn()) {
    const Lsn lsn = too_old + (copy.catch_up_lsn() - too_old) / 2;
    const uint64_t spread = log.BytesFrom(copy.shard(), lsn + 1);
    const uint64_t cost = meter.EstimateCatchUpBytes(spread);
    if (spread == 0 || cost > CheckpointTransfer::LogBytesMax(copy.bytes())) {
      too_old = lsn;
    } else {
      copy.set_catch_up_lsn(lsn);
      copy.set_catch_up_bytes(cost);
    }
  }
}

// Includes the copy's part of the store's indexes.
uint64_t EstimateCopyMemory(const CopySizes::Sample& sample,
                            const RowStoreStats& store, uint64_t all_copies) {
  const uint64_t stored = std::max({store.run_bytes, all_copies, uint64_t{1}});
  const double part =
      static_cast<double>(sample.bytes) / static_cast<double>(stored);
  MemoryNeed need = sample.memory;
  need.fixed +=
      static_cast<uint64_t>(part * static_cast<double>(store.index_bytes));
  return need.planned();
}

// A rewrite may need a second copy of one shard, and a fifth of the files may
// be obsolete.
double ComputeRoomRatio(const v1::StorageReport& report) {
  uint64_t rows = 1;
  uint64_t largest = 0;
  for (const v1::StorageReport::Copy& copy : report.copies()) {
    rows += copy.bytes() + copy.staged_bytes();
    largest = std::max(largest, copy.bytes());
  }
  return 0.8 * static_cast<double>(Less(report.capacity_bytes(), largest)) /
         static_cast<double>(rows);
}

}  // namespace

uint64_t MeasureRowCapacity(const std::string& data_dir,
                            const DiskGuard& guard) {
  const DiskSpace disk = guard.MeasureSpace();
  return MeasureRowCapacity(data_dir, disk,
                            guard.full() ? disk.marks.reserve : 0);
}

uint64_t MeasureRowCapacity(const std::string& data_dir, const DiskSpace& disk,
                            uint64_t promised_bytes) {
  const uint64_t files = MeasureFiles(data_dir + "/rows") +
                         MeasureFiles(data_dir + "/rows.ingest") +
                         MeasureFiles(data_dir + "/log");
  const uint64_t buffer = MeasureFiles(data_dir + "/log/" + kLogBufferName);
  const uint64_t space = Less(std::min(disk.free, kUnlimitedDiskBytes) + files,
                              buffer + promised_bytes);
  return Less(space, disk.marks.high + space / kLogShareDivisor);
}

StorageReporter::StorageReporter(Context context)
    : context_(std::move(context)) {}

StorageReporter::~StorageReporter() = default;

void StorageReporter::OnState(bool needs_room) {
  MutexLock lock(mu_);
  needs_room_ = needs_room;
  is_due_ = true;
  if (std::exchange(has_state_, true)) return;
  thread_.Start("storage-report", [this] {
    return TryMeasure() ? kStorageReportPeriod : kFirstReportPoll;
  });
}

void StorageReporter::Fill(v1::HeartbeatRequest& beat) {
  MutexLock lock(mu_);
  if (report_ == nullptr || !std::exchange(is_due_, false)) return;
  *beat.mutable_storage() = *report_;
}

// The copies come first, so that the free space accounts for their bytes.
bool StorageReporter::TryMeasure() {
  auto report = std::make_unique<v1::StorageReport>();
  if (!TryAddCopies(*report)) return false;
  capacities_.push_back(MeasureRowCapacity(context_.data_dir, context_.disk));
  if (capacities_.size() > kCapacityReadings) capacities_.pop_front();
  std::deque<uint64_t> sorted = capacities_;
  std::ranges::sort(sorted);
  report->set_capacity_bytes(sorted[sorted.size() / 2]);
  const DiskSpace disk = context_.disk.MeasureSpace();
  report->set_free_bytes(std::min(disk.CopyRoom(), kUnlimitedDiskBytes));
  report->set_disk_full(context_.disk.full());
  report->set_memory_bytes(context_.memory_bytes);

  context_.rows.SetRoomRatio(ComputeRoomRatio(*report));
  bool is_short =
      Less(disk.free, disk.marks.low) < report->capacity_bytes() / 4;
  {
    MutexLock lock(mu_);
    is_short |= needs_room_;
    report_ = std::move(report);
    is_due_ = true;
  }
  if (capacities_.size() == 1) context_.beat_now();
  context_.rows.SetShortOfSpace(is_short);
  context_.log.SetShortOfSpace(is_short);
  return true;
}

bool StorageReporter::TryAddCopies(v1::StorageReport& report) const {
  const size_t count = context_.shards.used_shards().size();
  const auto samples = context_.shards.copy_sizes().List();
  if (capacities_.empty() && samples.size() < count) return false;
  const RowStoreStats store = context_.rows.Stats();
  uint64_t all_copies = 0;
  for (const auto& [shard, sample] : samples) all_copies += sample.bytes;
  for (const auto& [shard, sample] : samples) {
    if (sample.lsn == 0 && sample.staged_bytes == 0) continue;
    v1::StorageReport::Copy& copy = *report.add_copies();
    copy.set_shard(shard);
    copy.set_bytes(sample.bytes);
    copy.set_history(sample.history);
    copy.set_lsn(sample.lsn);
    copy.set_staged_bytes(sample.staged_bytes);
    copy.set_memory_bytes(EstimateCopyMemory(sample, store, all_copies));
    copy.set_catch_up_lsn(sample.lsn);
    if (context_.shards.has_unlogged_table()) continue;  // rule 3.11
    AddCatchUp(context_.log, context_.copies, copy);
  }
  return true;
}

}  // namespace paramo
