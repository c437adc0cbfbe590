// Telling rows from pending keys outside a shard (docs/formats/row.md).
//
// A shard tells them apart by their size. Elsewhere both have the size of a
// row, and readers compare the count with the table's admit_after. Once that is
// altered, a stored count can be on the wrong side of it.
#pragma once

#include <algorithm>
#include <cstdint>
#include <cstring>
#include <string>

#include "absl/strings/string_view.h"
#include "common/update/row_header.h"
#include "server/table/row_format.h"

namespace paramo {

inline RowHeader CopyHeader(absl::string_view record) {
  RowHeader header{};
  std::memcpy(&header, record.data(), sizeof(header));
  return header;
}

// `record` is in its stored form, here and below.
inline bool IsPendingRecord(absl::string_view record) {
  return record.size() == sizeof(RowHeader) && CopyHeader(record).count > 0;
}

inline bool IsPendingCount(uint32_t count, uint32_t admit_after) {
  return count > 0 && count < admit_after;
}

// The count that clients and snapshots see: the nearest one on the record's
// side of `admit_after`. It is 0 for a pending key if admission is off.
inline uint32_t ReportedCount(absl::string_view record, uint32_t admit_after) {
  const uint32_t count = CopyHeader(record).count;
  return record.size() == sizeof(RowHeader)
             ? std::min(count, std::max(admit_after, 1U) - 1)
             : std::max(count, admit_after);
}

// Appends the wide form with its ReportedCount. Returns false if it leaves the
// record out, because it is a pending key and admission is off.
bool AppendToSnapshot(const RowFormat& format, absl::string_view record,
                      uint32_t admit_after, std::string& out);

// Replicas need the exact count, so a checkpoint marks the records that it
// would misrepresent. `admit_after` is that of the checkpoint's state.
void AppendToCheckpoint(const RowFormat& format, absl::string_view record,
                        uint32_t admit_after, std::string& out);
// Returns the stored form of `sent`, which has the size of a row. The result
// points into `sent` or `scratch`.
absl::string_view FromCheckpoint(absl::string_view sent, uint32_t admit_after,
                                 std::string& scratch);

}  // namespace paramo
