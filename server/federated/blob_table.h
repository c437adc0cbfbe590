// Stores arrays and messages in consecutive rows of an ordinary table.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"

namespace paramo::federated {

// Every failure of the cluster becomes UNAVAILABLE: the caller's remedy is
// always to reconnect and load the federation again.
absl::Status StorageStatus(const Status& status);

// Callers never write different contents under one key, so the delayed write of
// a deposed coordinator is harmless.
//
// Errors: DATA_LOSS  a row to be read does not exist; UNAVAILABLE
class BlobTable {
 public:
  static constexpr size_t kRowValues = 4096;
  // The longest message that takes one row, and so is written atomically.
  static constexpr size_t kRowBytes = 3 * (kRowValues - 1);
  static size_t RowsFor(size_t values) {
    return (values + kRowValues - 1) / kRowValues;
  }
  static void AppendKeys(uint64_t first, size_t rows,
                         std::vector<uint64_t>& keys);

  // Creates the table if necessary. `cluster` must outlive the result.
  static absl::StatusOr<BlobTable> Open(Cluster& cluster,
                                        const std::string& name);

  uint32_t id() const { return table_.info().id; }

  absl::Status Write(uint64_t first, std::span<const float> values) const;
  absl::StatusOr<std::vector<float>> Read(uint64_t first, size_t values) const;
  // Resizes `rows` to [keys, kRowValues].
  absl::Status ReadRows(std::span<const uint64_t> keys,
                        std::vector<float>& rows) const;

  // A message is its length, followed by its bytes in the bits of each f32
  // (common/codec/byte_floats.h).
  static std::vector<float> Pack(const std::string& message);
  absl::StatusOr<std::string> ReadMessage(uint64_t first) const;

  absl::StatusOr<std::vector<uint64_t>> ListKeys() const;
  absl::Status Delete(std::span<const uint64_t> keys) const;

 private:
  BlobTable(Cluster& cluster, sdk::Table table)
      : cluster_(&cluster), table_(std::move(table)) {}

  Cluster* cluster_;
  sdk::Table table_;
};

}  // namespace paramo::federated
