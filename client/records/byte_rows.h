// Reads and writes byte strings in consecutive rows of a table, in batches of
// bounded size.
#pragma once

#include <cstdint>
#include <functional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "absl/functional/function_ref.h"
#include "client/records/format.h"
#include "paramo/cluster.h"

namespace paramo::records {

struct BytesToWrite {
  uint64_t key = 0;  // of the first row
  std::string_view bytes;
};

struct BytesToRead {
  uint64_t key = 0;
  std::span<char> bytes;
};

// A view of one table for the duration of a call; it borrows its arguments.
// Errors: CANCELLED if `cancelled` says so; those of Table.
class ByteRows {
 public:
  ByteRows(Cluster& cluster, const sdk::Table& table,
           const std::function<bool()>& cancelled)
      : cluster_(cluster), table_(table), cancelled_(cancelled) {}

  const TableInfo& info() const { return table_.info(); }

  // Batches are written in order. `meanwhile` runs while each is in flight.
  Status Write(std::span<const BytesToWrite> strings,
               const std::function<void()>& meanwhile = nullptr) const;
  // Writes one row unless it exists. Only a read tells which writer won.
  Status WriteIfAbsent(uint64_t key, std::string_view row) const;

  // A missing row reads as zeros.
  Status Read(std::span<const BytesToRead> strings) const;
  // Returns kRowBytes for each key.
  Result<std::vector<std::string>> ReadRows(
      std::span<const uint64_t> keys) const;

  Status Delete(std::span<const Extent> extents) const;
  Status ListKeys(absl::FunctionRef<void(uint64_t key)> visit) const;

  // Returns DATA_LOSS for this table.
  Status Damaged(std::string_view what) const;

 private:
  Cluster& cluster_;
  const sdk::Table& table_;
  const std::function<bool()>& cancelled_;
};

}  // namespace paramo::records
