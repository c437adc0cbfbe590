#include "client/loading/disk_layer.h"

#include <algorithm>
#include <atomic>
#include <cstring>
#include <span>
#include <string>
#include <utility>

#include "common/base/status.h"
#include "common/store/runs/record.h"
#include "common/store/runs/run_lookup.h"
#include "common/store/runs/run_reader.h"
#include "common/store/runs/run_writer.h"

namespace paramo::serving {
namespace {

// A page's entries in the run's index and in its file's map.
constexpr size_t kIndexBytesPerPage = 16;

// A record is a key and its value, padded to the store's minimum.
const uint8_t* ValueOfRecord(absl::string_view record) {
  if (IsTombstone(record)) return nullptr;
  return reinterpret_cast<const uint8_t*>(record.data()) + sizeof(Key);
}

class DiskLayer final : public Layer {
 public:
  DiskLayer(const PageStore& pages, std::vector<Run> runs, size_t value_bytes,
            uint64_t rows)
      : pages_(pages),
        runs_(std::move(runs)),
        value_bytes_(value_bytes),
        rows_(rows) {}

  absl::Status Find(std::span<const Key> keys, std::vector<uint32_t>& pending,
                    OnKey visit) const override {
    std::ranges::sort(pending, {}, [&](uint32_t i) { return keys[i]; });
    std::vector<KeyLookup> lookups;
    lookups.reserve(pending.size());
    for (const uint32_t i : pending) lookups.push_back({runs_, keys[i]});
    absl::Status status;
    std::vector<bool> found(pending.size());
    FindRecords(pages_, lookups, [&](size_t i, const auto& record) {
      status.Update(record.status());
      if (record.ok()) visit(pending[i], ValueOfRecord(*record));
      found[i] = true;
    });
    if (!status.ok()) return Damage(status);
    size_t kept = 0;
    for (size_t i = 0; i < pending.size(); ++i) {
      if (!found[i]) pending[kept++] = pending[i];
    }
    pending.resize(kept);
    return absl::OkStatus();
  }

  absl::Status Scan(OnBatch visit) const override {
    RunCursor cursor(pages_, runs_);
    std::vector<Key> keys;
    std::vector<uint8_t> values;
    for (;;) {
      const auto record = cursor.Next();
      if (!record.ok()) return Damage(record.status());
      if (record->empty()) break;
      const uint8_t* value = ValueOfRecord(*record);
      if (value == nullptr) continue;
      keys.push_back(RecordKey(*record));
      values.insert(values.end(), value, value + value_bytes_);
      if (values.size() < kScanBatchBytes) continue;
      PARAMO_RETURN_IF_ERROR(visit(keys, values.data()));
      keys.clear();
      values.clear();
    }
    return keys.empty() ? absl::OkStatus() : visit(keys, values.data());
  }

  uint64_t rows() const override { return rows_; }
  uint64_t memory_bytes() const override {
    if (runs_.empty()) return 0;
    const Run& run = runs_[0];
    return run.filter.bytes() + run.extent.pages * kIndexBytesPerPage;
  }
  uint64_t disk_bytes() const override {
    return runs_.empty() ? 0 : runs_[0].file->bytes();
  }
  bool damaged() const override { return damaged_.load(); }

 private:
  absl::Status Damage(const absl::Status& cause) const {
    damaged_.store(true);
    return absl::DataLossError(cause.message());
  }

  const PageStore& pages_;
  const std::vector<Run> runs_;  // none or one
  const size_t value_bytes_;
  const uint64_t rows_;
  mutable std::atomic<bool> damaged_ = false;
};

// An external merge sort, because a snapshot's rows have no order.
class DiskLayerBuilder final : public LayerBuilder {
 public:
  DiskLayerBuilder(PageStore& pages, const DiskLayerOptions& options,
                   std::unique_ptr<PageFileWriter> file)
      : pages_(pages), options_(options), file_(std::move(file)) {
    buffer_.reserve(options.sort_bytes);
  }

  absl::Status Add(Key key, const uint8_t* value) override {
    const size_t bytes =
        value == nullptr
            ? kTombstoneBytes
            : std::max(kRecordBytesMin, sizeof key + options_.value_bytes);
    if (buffer_.size() + entries_.size() * sizeof(Entry) + bytes >
        options_.sort_bytes) {
      PARAMO_RETURN_IF_ERROR(WriteBuffer(/*filter_bytes=*/0));
    }
    const size_t offset = buffer_.size();
    entries_.push_back(
        {key, static_cast<uint32_t>(offset), static_cast<uint32_t>(bytes)});
    buffer_.resize(offset + bytes);
    std::memcpy(&buffer_[offset], &key, sizeof key);
    if (value == nullptr) return absl::OkStatus();
    std::memcpy(&buffer_[offset + sizeof key], value, options_.value_bytes);
    ++rows_;
    return absl::OkStatus();
  }

  absl::StatusOr<std::unique_ptr<Layer>> Finish() override {
    PARAMO_RETURN_IF_ERROR(
        WriteBuffer(runs_.empty() ? options_.filter_bytes : 0));
    if (!runs_.empty()) PARAMO_RETURN_IF_ERROR(CommitFile());
    if (runs_.size() > 1) PARAMO_RETURN_IF_ERROR(MergeRuns());
    pages_.DeleteReleasedFiles();
    return std::make_unique<DiskLayer>(pages_, std::move(runs_),
                                       options_.value_bytes, rows_);
  }

 private:
  struct Entry {
    Key key;
    uint32_t offset;  // in buffer_
    uint32_t bytes;
  };

  absl::Status WriteBuffer(size_t filter_bytes) {
    std::ranges::sort(entries_, {}, [](const Entry& entry) {
      return std::pair(entry.key, entry.offset);
    });
    RunWriter writer(*file_);
    writer.Begin({.filter_bytes = filter_bytes});
    for (size_t i = 0; i < entries_.size(); ++i) {
      const Entry& entry = entries_[i];
      if (i + 1 < entries_.size() && entries_[i + 1].key == entry.key) continue;
      PARAMO_RETURN_IF_ERROR(writer.Add({&buffer_[entry.offset], entry.bytes}));
    }
    entries_.clear();
    buffer_.clear();
    return EndRun(writer);
  }

  absl::Status MergeRuns() {
    RunCursor cursor(pages_, runs_);
    runs_.clear();
    PARAMO_ASSIGN_OR_RETURN(file_, pages_.NewFile({.fetched = true}));
    RunWriter writer(*file_);
    writer.Begin({.filter_bytes = options_.filter_bytes});
    for (uint64_t count = 0;; ++count) {
      if (count % 4096 == 0) PARAMO_RETURN_IF_ERROR(options_.proceed());
      PARAMO_ASSIGN_OR_RETURN(const absl::string_view record, cursor.Next());
      if (record.empty()) break;
      PARAMO_RETURN_IF_ERROR(writer.Add(record));
    }
    PARAMO_RETURN_IF_ERROR(EndRun(writer));
    return CommitFile();
  }

  absl::Status EndRun(RunWriter& writer) {
    PARAMO_ASSIGN_OR_RETURN(std::optional<Run> run, writer.End());
    if (run.has_value()) runs_.push_back(*std::move(run));
    return absl::OkStatus();
  }

  absl::Status CommitFile() {
    PARAMO_RETURN_IF_ERROR(file_->Finish());
    PARAMO_ASSIGN_OR_RETURN(const auto file, pages_.Commit(file_.get(), {}));
    for (Run& run : runs_) run.file = file;
    return absl::OkStatus();
  }

  PageStore& pages_;
  const DiskLayerOptions options_;
  std::unique_ptr<PageFileWriter> file_;
  std::vector<Run> runs_;  // of file_
  std::string buffer_;
  std::vector<Entry> entries_;
  uint64_t rows_ = 0;
};

}  // namespace

absl::StatusOr<std::unique_ptr<LayerBuilder>> BuildOnDisk(
    PageStore& pages, const DiskLayerOptions& options) {
  PARAMO_ASSIGN_OR_RETURN(auto file, pages.NewFile({.fetched = true}));
  return std::make_unique<DiskLayerBuilder>(pages, options, std::move(file));
}

}  // namespace paramo::serving
