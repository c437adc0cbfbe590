// Tells the data of one day from that of another, without parsing it.
#pragma once

#include <cstdint>
#include <vector>

#include "absl/status/statusor.h"
#include "worker/data/files/byte_source.h"

namespace paramo {

// Returns a hash of the files' sizes, and of 32 evenly spaced samples of their
// bytes. Names and dates do not count, because a day may replace the file of
// the day before, and each worker may have its own copy.
// Errors: INVALID_ARGUMENT for a pipe; those of ByteSource
// Cost:   32 reads of at most 128 KiB
absl::StatusOr<uint64_t> IdentifyDayData(const std::vector<DataFile>& files);

}  // namespace paramo
