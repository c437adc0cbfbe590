#include "server/table/table_load.h"

#include <array>
#include <string>

#include "common/base/status.h"
#include "common/store/runs/record.h"

namespace paramo {
namespace {

// Restores small records in groups, so that their misses in the index overlap.
class RecordGroup {
 public:
  explicit RecordGroup(TableShard& table) : table_(table) {}

  absl::Status Add(absl::string_view record, uint64_t sequence) {
    if (record.size() < kRecordBytesMin || record.size() > kCopiedBytesMax) {
      return table_.Restore(record, sequence);
    }
    table_.pool(RecordPart::kRows).PrefetchKey(RecordKey(record));
    waiting_[count_].record.assign(record.data(), record.size());
    waiting_[count_].sequence = sequence;
    return ++count_ == waiting_.size() ? Restore() : absl::OkStatus();
  }

  absl::Status Restore() {
    for (size_t i = 0; i < count_; ++i) {
      PARAMO_RETURN_IF_ERROR(
          table_.Restore(waiting_[i].record, waiting_[i].sequence));
    }
    count_ = 0;
    return absl::OkStatus();
  }

 private:
  static constexpr size_t kCopiedBytesMax = 1024;
  struct Waiting {
    std::string record;
    uint64_t sequence = 0;
  };

  TableShard& table_;
  std::array<Waiting, 16> waiting_;
  size_t count_ = 0;
};

}  // namespace

absl::Status LoadRecords(TableShard& table, uint32_t shard_count,
                         RowMemory* memory, ScanRecords scan) {
  uint64_t generation = memory == nullptr ? 0 : memory->generation();
  table.UpdateBudget(shard_count, memory);
  RecordGroup group(table);
  absl::Status status = scan([&](absl::string_view record, uint64_t sequence) {
    if (memory != nullptr && generation != memory->generation()) {
      generation = memory->generation();
      table.FitBudget(shard_count, memory);
    }
    return group.Add(record, sequence);
  });
  if (status.ok()) status = group.Restore();
  table.ExpectRecords(nullptr);
  table.FitBudget(shard_count, memory);
  return status;
}

}  // namespace paramo
