#include "client/import/importer.h"

#include <algorithm>
#include <array>
#include <numeric>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/base/slice.h"
#include "common/base/status.h"
#include "common/routing/write_mark.h"

namespace paramo::client {
namespace {

constexpr size_t kImportBatchBytes = 4 << 20;  // of keys and values

// Reads the next batch while the servers apply the earlier ones.
// Threads: one. Call Finish before the destructor, because the requests in
// flight borrow the batches.
class BatchSender {
 public:
  BatchSender(Cluster& cluster, const Table& table, const RowImport& import,
              uint64_t& accepted)
      : cluster_(cluster),
        table_(table),
        import_(import),
        accepted_(accepted) {}

  // Sends the rows of one part, and pads a tensor's last block with zeros.
  // Returns the errors of the file, and CANCELLED if Finish has an error.
  absl::Status Send(const ArrayHeader& array, PartReader read) {
    const size_t dim = table_.dim();
    const size_t rows_max =
        kImportBatchBytes / (sizeof(uint64_t) + dim * sizeof(float));
    for (uint64_t left = array.elements; left > 0;) {
      Batch& batch = TakeOldest();
      if (failure_.ok() && import_.interrupted && import_.interrupted()) {
        failure_ = Status(Code::kCancelled, "the import was interrupted");
      }
      if (!failure_.ok()) return absl::CancelledError();
      batch.values.resize(std::min<uint64_t>(left, rows_max * dim));
      PARAMO_RETURN_IF_ERROR(read(std::span(batch.values)));
      left -= batch.values.size();
      batch.keys.resize((batch.values.size() + dim - 1) / dim);
      batch.values.resize(batch.keys.size() * dim);
      Start(batch);
    }
    return absl::OkStatus();
  }

  // Waits for all requests. Returns their first error, or the interruption.
  Status Finish() {
    for (size_t i = 0; i < batches_.size(); ++i) TakeOldest();
    return failure_;
  }

 private:
  struct Batch {
    std::vector<uint64_t> keys;
    std::vector<float> values;
    Future<Result<PushAck>> pending;
  };

  // Waits until the oldest batch is free.
  Batch& TakeOldest() {
    Batch& batch = batches_[turn_++ % batches_.size()];
    if (!batch.pending.valid()) return batch;
    const Status status = batch.pending.get().status();
    if (failure_.ok()) failure_ = status;
    if (failure_.ok()) accepted_ += batch.keys.size();
    return batch;
  }

  void Start(Batch& batch) {
    if (import_.keys.empty()) {
      std::iota(batch.keys.begin(), batch.keys.end(), sent_);
    } else {
      std::ranges::copy(SliceUpTo(import_.keys, sent_, batch.keys.size()),
                        batch.keys.begin());
    }
    sent_ += batch.keys.size();
    PushPart part(table_, batch.keys, batch.values);
    batch.pending = cluster_.PushAsync({&part.AsAssign(), 1});
  }

  Cluster& cluster_;
  const Table& table_;
  const RowImport& import_;
  uint64_t& accepted_;  // rows

  std::array<Batch, 3> batches_;
  size_t turn_ = 0;
  uint64_t sent_ = 0;  // rows
  Status failure_;
};

Status CreateMark(Cluster& cluster, const Table& table) {
  TableSpec mark;
  mark.name = WriteMarkName(table.name());
  mark.dim = 1;
  mark.seed = kLoadMarkSeed;
  const Status marked = cluster.CreateTable(mark).status();
  // If the cluster has no room for another table, the import has no mark.
  const bool may_go_on = marked.code() == Code::kAlreadyExists ||
                         marked.code() == Code::kResourceExhausted;
  return may_go_on ? Status() : marked;
}

}  // namespace

Status FromFileStatus(const absl::Status& status) {
  if (status.ok()) return {};
  return {static_cast<Code>(status.code()), std::string(status.message())};
}

Status ImportRows(Cluster& cluster, const Table& table, const RowImport& import,
                  uint64_t& rows) {
  PARAMO_RETURN_IF_ERROR(CreateMark(cluster, table));
  if (!import.deleted.empty()) {
    PARAMO_RETURN_IF_ERROR(table.Delete(import.deleted).status());
  }
  BatchSender sender(cluster, table, import, rows);
  const absl::Status read = ForEachPart(
      import.parts, [&](const ArrayHeader& array, PartReader reader) {
        return sender.Send(array, reader);
      });
  PARAMO_RETURN_IF_ERROR(sender.Finish());
  PARAMO_RETURN_IF_ERROR(FromFileStatus(read));
  if (import.keeps_mark) return {};
  return cluster.DropTables({WriteMarkName(table.name())});
}

Result<uint64_t> ImportNumberedRows(Cluster& cluster, const Table& table,
                                    std::span<const ImportPart> parts,
                                    std::function<bool()> interrupted) {
  const ImportPart& first = parts.front();
  if (!table.info().spec.shape.empty() ||
      SparseDim(first.values) != table.dim()) {
    return Status(
        Code::kInvalidArgument,
        absl::StrCat(first.ToString(), " needs a sparse table of dim ",
                     SparseDim(first.values), ", which table ", table.name(),
                     " is not"));
  }
  uint64_t rows = 0;
  const RowImport import = {.parts = parts,
                            .interrupted = std::move(interrupted),
                            .keeps_mark = true};
  PARAMO_RETURN_IF_ERROR(ImportRows(cluster, table, import, rows));
  return rows;
}

}  // namespace paramo::client
