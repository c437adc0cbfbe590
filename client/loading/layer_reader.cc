#include "client/loading/layer_reader.h"

#include <atomic>
#include <cstring>
#include <span>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "common/base/mutex.h"
#include "common/base/status.h"
#include "common/snapshot/chunk_part.h"
#include "common/store/runs/record.h"
#include "common/update/row_header.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo::serving {
namespace {

// Turns blocks of records into keys and values. Threads: one.
class BlockConverter {
 public:
  struct Row {
    Key key;
    const uint8_t* value;  // null removes the key
  };

  BlockConverter(const LayeredTable& table, uint32_t admit_after,
                 bool keeps_removals)
      : table_(table),
        admit_after_(admit_after),
        keeps_removals_(keeps_removals),
        value_bytes_(table.codec->row_bytes(table.dim)) {}

  // The result points into `block` or this object, until the next call.
  std::span<const Row> Convert(absl::string_view block, size_t record_bytes) {
    rows_.clear();
    if (!table_.codec->in_place && record_bytes != kDeletionRecordBytes) {
      narrow_.resize(block.size() / record_bytes * value_bytes_);
    }
    for (; !block.empty(); block.remove_prefix(record_bytes)) {
      const Key key = RecordKey(block);
      if (!table_.sharding.Owns(key)) continue;
      const uint8_t* value = ValueOf(block.substr(0, record_bytes));
      if (value != nullptr || keeps_removals_) rows_.push_back({key, value});
    }
    return rows_;
  }

 private:
  // Returns null for a deleted key, and for one that awaits admission.
  const uint8_t* ValueOf(absl::string_view record) {
    if (record.size() == kDeletionRecordBytes) return nullptr;
    RowHeader header;
    std::memcpy(&header, record.data(), sizeof header);
    if (header.count > 0 && header.count < admit_after_) return nullptr;
    const char* wide = record.data() + sizeof header;
    if (table_.codec->in_place) return reinterpret_cast<const uint8_t*>(wide);
    uint8_t* const value = &narrow_[rows_.size() * value_bytes_];
    table_.codec->encode(reinterpret_cast<const float*>(wide), table_.dim,
                         /*seed=*/0, value);
    return value;
  }

  const LayeredTable& table_;
  const uint32_t admit_after_;
  const bool keeps_removals_;
  const size_t value_bytes_;
  std::vector<Row> rows_;
  std::vector<uint8_t> narrow_;
};

// A builder for several threads, which all stop at the first error.
class SharedBuilder {
 public:
  explicit SharedBuilder(LayerBuilder& builder) : builder_(builder) {}

  absl::Status Add(std::span<const BlockConverter::Row> rows) {
    const MutexLock lock(mu_);
    for (size_t i = 0; i < rows.size() && status_.ok(); ++i) {
      status_.Update(builder_.Add(rows[i].key, rows[i].value));
    }
    return status_;
  }

  // Returns the first error so far.
  absl::Status Update(const absl::Status& status) {
    const MutexLock lock(mu_);
    status_.Update(status);
    return status_;
  }

 private:
  LayerBuilder& builder_;
  Mutex mu_;
  absl::Status status_ ABSL_GUARDED_BY(mu_);
};

// A chunk has up to 1 GiB, so most layers have fewer chunks than threads.
struct ChunkPart {
  const Chunk* chunk;
  uint64_t index;
};

std::vector<ChunkPart> ListParts(const std::vector<Chunk>& chunks) {
  std::vector<ChunkPart> parts;
  for (const Chunk& chunk : chunks) {
    for (uint64_t i = 0; i < CountChunkParts(chunk); ++i) {
      parts.push_back({&chunk, i});
    }
  }
  return parts;
}

// Runs `work` on this thread, and on as many of `count` - 1 others as `spare`
// allows.
void RunOnThreads(size_t count, Budget& spare, absl::FunctionRef<void()> work) {
  std::vector<std::jthread> helpers;
  BudgetCharge charge;
  while (helpers.size() + 1 < count && spare.TryCharge(1, charge)) {
    helpers.emplace_back([work, held = std::exchange(charge, {})] { work(); });
  }
  work();
}

}  // namespace

LayerReader::LayerReader(BlobStore& store, size_t threads,
                         MetricsRegistry& metrics)
    : store_(store),
      spare_threads_(threads - 1),
      rows_read_(metrics.AddCounter(
          "paramo_serve_rows_read_total",
          "Rows and deleted keys read from the store of versions.")) {}

absl::Status LayerReader::Read(const v1::ManifestTable& stored, int position,
                               const LayeredTable& table,
                               const Continue& proceed, LayerBuilder& builder) {
  const v1::ManifestLayer& layer = stored.layers(position);
  SharedBuilder shared(builder);
  const auto read_all = [&](const std::vector<Chunk>& chunks) {
    const std::vector<ChunkPart> parts = ListParts(chunks);
    std::atomic<size_t> next = 0;
    RunOnThreads(parts.size(), spare_threads_, [&] {
      BlockConverter converter(table, stored.spec().admit_after(),
                               /*keeps_removals=*/position > 0);
      std::string buffer;
      for (size_t i = next++; i < parts.size(); i = next++) {
        const Chunk& chunk = *parts[i].chunk;
        const auto add = [&](absl::string_view block) {
          rows_read_.Add(block.size() / chunk.record_bytes);
          PARAMO_RETURN_IF_ERROR(
              shared.Add(converter.Convert(block, chunk.record_bytes)));
          return proceed();
        };
        const absl::Status status =
            ReadChunkPart(store_, chunk, parts[i].index, buffer, add);
        if (!shared.Update(status).ok()) return;
      }
    });
    return shared.Update(absl::OkStatus());
  };
  // A row overrides a deletion of its key in the same layer.
  PARAMO_RETURN_IF_ERROR(read_all(DeletionChunks(layer)));
  return read_all(RowChunks(stored, layer));
}

}  // namespace paramo::serving
