// Rows with their optimizer state, as Assign, Read and Scan exchange them.
#pragma once

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "paramo/input_span.h"
#include "paramo/spec.h"
#include "paramo/status.h"

namespace paramo {

namespace client {
class KeyLister;
struct TableHandle;
}  // namespace client

inline namespace sdk {

// One part of a row's optimizer state, such as Adam's "mean".
struct Slot {
  std::string name;
  uint32_t floats = 0;  // the table's dim, or 1 for row-wise state
};
// The slots of the table's rule, in the order in which a row stores them.
std::vector<Slot> SlotsOf(const TableSpec& spec);
// The sum of their sizes.
size_t SlotFloats(const TableSpec& spec);

struct RowCounters {
  uint32_t step = 0;  // Adam's t; 0 for rules that do not count steps
  // Updates of the key. The row exists if this is at least 1 and at least
  // TableSpec::admit_after. Assigning 0 admits the row and counts one update.
  uint32_t count = 0;
  // Time of the last update, in seconds since 1970. Assigning 0 means now.
  uint32_t last_use = 0;
};

// The state that Assign writes along with the values of n rows. An empty span
// leaves that state unchanged; a new row starts with zeros.
struct RowState {
  InputSpan<float> slots = {};           // [n, SlotFloats]
  InputSpan<RowCounters> counters = {};  // [n]
};

struct RowBatch {
  std::vector<uint64_t> keys = {};         // [n]
  std::vector<float> values = {};          // [n, dim]; of a Tensor [size]
  std::vector<float> slots = {};           // [n, SlotFloats], or empty
  std::vector<RowCounters> counters = {};  // [n]

  RowState state() const { return {slots, counters}; }
};

struct ScanOptions {
  bool with_slots = false;
  size_t batch_rows = 0;  // at most; 0 = about 4 MiB of rows
  // Per request; 0 = ConnectOptions::deadline.
  std::chrono::milliseconds deadline{0};
};

// Iterates over a table shard by shard, in ascending key order within a shard.
// A row that exists during the whole scan is returned exactly once, also across
// failovers. A scan is not a snapshot: each row is current when it is read.
//
// Fails once its Cluster is destroyed. Threads: one at a time.
class RowScanner {
 public:
  // Replaces `batch` with at least one row, or returns false at the end.
  // Errors: as Table::Pull; calling Next again retries the same batch
  Result<bool> Next(RowBatch& batch);

  // As Next, but skips reading the rows. Some may have been deleted meanwhile.
  Result<bool> NextKeys(std::vector<uint64_t>& keys);

 private:
  friend class Table;
  RowScanner(std::shared_ptr<const client::TableHandle> handle,
             const ScanOptions& options);
  Status PeekKeys(std::vector<uint64_t>& keys);
  Status ListMoreKeys();

  std::shared_ptr<const client::TableHandle> handle_;  // shared with the Table
  ScanOptions options_;
  // Shared with copies of this scanner until one of them lists more keys.
  std::shared_ptr<client::KeyLister> lister_;
  std::vector<uint64_t> listed_;
  size_t next_ = 0;  // index of the first unread key in listed_
};

}  // namespace sdk
}  // namespace paramo
