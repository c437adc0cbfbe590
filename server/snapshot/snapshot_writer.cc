#include "server/snapshot/snapshot_writer.h"

#include <algorithm>
#include <ctime>
#include <iterator>
#include <map>
#include <utility>

#include "absl/algorithm/container.h"
#include "absl/strings/str_cat.h"
#include "common/base/fault_point.h"
#include "common/base/in_parallel.h"
#include "common/base/resources.h"
#include "common/base/status.h"
#include "common/clock/clock.h"
#include "common/snapshot/manifest.h"
#include "paramo/v1/snapshot.pb.h"
#include "server/service/run_on.h"

namespace paramo {
namespace {

// How long a cancelled writer waits for the store to discard unfinished chunks.
constexpr absl::Duration kCleanupGrace = absl::Seconds(1);

absl::Status TableDropped() {
  return absl::AbortedError("a table was dropped");
}

// Four threads copy several GB/s, more than most stores accept.
int WriterThreads() { return std::clamp(AvailableCpus() / 2, 1, 4); }

// A table that is dropped before it is written costs the snapshot another cut.
// In this order, no model is at risk for the time that a larger one takes.
void SortSmallestFirst(std::vector<CapturedTable>& parts) {
  std::map<TableId, uint64_t> bytes;
  for (const CapturedTable& part : parts) {
    bytes[part.table] += part.rows * part.record_bytes;
  }
  absl::c_sort(parts, [&](const CapturedTable& a, const CapturedTable& b) {
    return std::pair(bytes[a.table], a.table) <
           std::pair(bytes[b.table], b.table);
  });
}

// Keeps a thread within the writers' share while the server has requests.
class Pacer {
 public:
  Pacer(const SnapshotWriter::Options& options, const StoreInterrupter& store)
      : counters_(*options.counters),
        share_(*options.cpu_share),
        store_(store) {}

  // Returns how long the calling thread should pause now.
  absl::Duration NextPause() {
    cpu_time_ -= store_.TakeCpuTime();  // spent on behalf of the writers
    const absl::Duration used = ThreadCpuTime() - cpu_time_;
    if (used < absl::Milliseconds(1)) return absl::ZeroDuration();
    cpu_time_ += used;
    const uint64_t before = std::exchange(served_, RowsServed());
    return served_ == before ? absl::ZeroDuration()
                             : share_.Charge(used, SteadyClock().Now());
  }

 private:
  static absl::Duration ThreadCpuTime() {
    timespec time{};
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &time);
    return absl::DurationFromTimespec(time);
  }
  uint64_t RowsServed() const {
    return counters_.push_rows.Value() + counters_.pull_rows.Value();
  }

  const ShardCounters& counters_;
  CpuShare& share_;
  const StoreInterrupter& store_;
  absl::Duration cpu_time_ = ThreadCpuTime();
  uint64_t served_ = RowsServed();
};

}  // namespace

SnapshotWriter::SnapshotWriter(Options options)
    : options_(std::move(options)), thread_([this] { Run(); }) {}

SnapshotWriter::~SnapshotWriter() {
  Cancel();
  thread_.join();
}

void SnapshotWriter::Cancel() {
  Fail(absl::AbortedError("the server has stopped writing the snapshot"));
  interrupter_.Interrupt(kCleanupGrace);
}

bool SnapshotWriter::finished() const {
  MutexLock lock(mu_);
  return finished_;
}

absl::Status SnapshotWriter::Poll(absl::Duration timeout,
                                  v1::PollReply& reply) {
  MutexLock lock(mu_);
  if (!finished_) changed_.WaitFor(mu_, timeout);
  reply.set_rows_done(rows_done_);
  reply.set_bytes_written(bytes_written_);
  if (!finished_) return absl::OkStatus();
  reply.set_done(true);
  reply.mutable_dropped_tables()->Add(dropped_.begin(), dropped_.end());
  for (const auto& [table, layer] : layers_) {
    v1::ManifestLayer& out = (*reply.mutable_layers())[table];
    for (const Chunk& chunk : layer.rows) ToProto(chunk, out.add_rows());
    for (const Chunk& chunk : layer.deletions) {
      ToProto(chunk, out.add_deletions());
    }
  }
  return error_;
}

void SnapshotWriter::Run() {
  SortSmallestFirst(options_.tables);
  if (!options_.copies.empty()) {
    InParallel(WriterThreads(), [&](size_t) {
      Fail(CopyTables());
      return absl::OkStatus();
    });
  } else if (const auto store = interrupter_.Open(options_.open_store);
             store.ok()) {
    InParallel(WriterThreads(), [&](size_t) {
      Fail(WriteTables(**store));
      return absl::OkStatus();
    });
  } else {
    Fail(store.status());
  }
  // After a failure, some captures are still copying on write.
  for (const CapturedTable& table : std::exchange(options_.tables, {})) {
    RunOn(*options_.shards.at(table.shard).shard, [&] {
      if (auto capture = table.capture.lock()) capture->Finish().IgnoreError();
    });
  }
  options_.spool = nullptr;
  FaultPoint("server.snapshot.written");
  MutexLock lock(mu_);
  finished_ = true;
  changed_.NotifyAll();
}

// A thread writes all the shards that it takes of one table to the same chunks.
absl::Status SnapshotWriter::WriteTables(BlobStore& store) {
  Pacer pacer(options_, interrupter_);
  for (const CapturedTable* next = TakeNext(); next != nullptr;) {
    const TableId id = next->table;
    ChunkWriter rows(store, options_.snapshot_id, next->record_bytes);
    ChunkWriter deletions(store, options_.snapshot_id, kDeletionRecordBytes);
    const auto append = [&](ChunkWriter& out, absl::string_view records) {
      PARAMO_RETURN_IF_ERROR(Pause(pacer.NextPause()));
      bytes_written_ += records.size();
      return out.Append(records);
    };
    for (; next != nullptr && next->table == id; next = TakeNext()) {
      const std::vector<Key> deleted = next->deletions.ListKeys(next->range);
      PARAMO_RETURN_IF_ERROR(
          append(deletions, {reinterpret_cast<const char*>(deleted.data()),
                             deleted.size() * sizeof(Key)}));
      absl::Status read = ReadRows(*next, [&](absl::string_view records) {
        return append(rows, records);
      });
      if (!read.ok() && !TrySkip(*next, read)) return read;
    }
    FaultPoint("server.snapshot.writing");
    Layer layer;
    PARAMO_ASSIGN_OR_RETURN(layer.rows, rows.Finish());
    PARAMO_ASSIGN_OR_RETURN(layer.deletions, deletions.Finish());
    MutexLock lock(mu_);
    absl::c_copy(layer.rows, std::back_inserter(layers_[id].rows));
    absl::c_copy(layer.deletions, std::back_inserter(layers_[id].deletions));
  }
  return absl::OkStatus();
}

absl::Status SnapshotWriter::CopyTables() {
  Pacer pacer(options_, interrupter_);
  TableSink sink(options_.cluster,
                 [this] { return Pause(absl::ZeroDuration()); });
  const auto append = [&](absl::string_view records) {
    PARAMO_RETURN_IF_ERROR(Pause(pacer.NextPause()));
    bytes_written_ += records.size();
    return sink.Append(records);
  };
  for (const CapturedTable* next = TakeNext(); next != nullptr;) {
    const TableId id = next->table;
    PARAMO_RETURN_IF_ERROR(
        sink.Open(options_.copies.at(id), next->record_bytes));
    for (; next != nullptr && next->table == id; next = TakeNext()) {
      PARAMO_RETURN_IF_ERROR(ReadRows(*next, append));
    }
    PARAMO_RETURN_IF_ERROR(sink.Close());
  }
  return absl::OkStatus();
}

const CapturedTable* SnapshotWriter::TakeNext() {
  const size_t index = next_++;
  return index < options_.tables.size() ? &options_.tables[index] : nullptr;
}

absl::Status SnapshotWriter::ReadRows(const CapturedTable& table,
                                      EmitRecords emit) {
  uint64_t unchanged = table.rows;
  PARAMO_RETURN_IF_ERROR(ReadCapture(
      table, *options_.spool,
      [&](CaptureStep step) { return RunStep(table, step); },
      [&](absl::string_view records) {
        const size_t rows = records.size() / table.record_bytes;
        rows_done_ += rows;
        unchanged -= rows;
        return emit(records);
      }));
  rows_done_ += unchanged;
  return absl::OkStatus();
}

// In another term a peer's checkpoint may replace the evicted rows in the store
// without notifying the capture.
absl::Status SnapshotWriter::RunStep(const CapturedTable& table,
                                     CaptureStep step) {
  const Source& source = options_.shards.at(table.shard);
  absl::Status status;
  RunSliceOn(*source.shard, [&] {
    const Replica& replica = source.shard->replica();
    if (replica.serving() == Serving::kNothing ||
        replica.config().term != source.term) {
      status = absl::AbortedError(
          absl::StrCat("the primary of shard ", table.shard, " changed"));
    } else if (const auto capture = table.capture.lock()) {
      step(*capture);
    } else {
      status = TableDropped();
    }
  });
  return status;
}

// A drop also deletes evicted rows, which makes reading them fail in any way.
bool SnapshotWriter::TrySkip(const CapturedTable& table,
                             const absl::Status& failure) {
  if (!options_.dropped ||
      (failure != TableDropped() &&
       RunStep(table, [](TableCapture&) {}) != TableDropped())) {
    return false;
  }
  MutexLock lock(mu_);
  dropped_.insert(table.table);
  return true;
}

absl::Status SnapshotWriter::Pause(absl::Duration time) {
  MutexLock lock(mu_);
  if (error_.ok() && time > absl::ZeroDuration()) changed_.WaitFor(mu_, time);
  return error_;
}

void SnapshotWriter::Fail(const absl::Status& status) {
  if (status.ok()) return;
  MutexLock lock(mu_);
  error_.Update(status);
  changed_.NotifyAll();
}

}  // namespace paramo
