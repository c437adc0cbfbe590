// Tells the user early how much room the example cache will take.
#pragma once

#include <cstdint>
#include <span>
#include <string>

#include "absl/status/status.h"
#include "worker/data/files/example_files.h"

namespace paramo {

// Extrapolates from the first examples, which also works for compressed files
// and Parquet. Threads: one at a time.
class CacheForecast {
 public:
  // The worker expects to read one of `shares` equal parts of `blocks`.
  // With `counts_keys`, model.l2 later writes its counts to the same folder.
  CacheForecast(std::string cache_dir, std::span<const DataBlock> blocks,
                size_t shares, bool counts_keys = false);

  // Takes the totals so far. Logs once, when the cache outgrows memory, and as
  // a warning if the folder has too little room.
  void Observe(double input_bytes, uint64_t cache_bytes);

  // Takes the same totals, and looks at the disk whenever the cache has grown
  // by RecordFile::kMemoryBytes.
  // Errors: RESOURCE_EXHAUSTED if the rest needs far more than is free.
  absl::Status CheckRoom(double input_bytes, uint64_t cache_bytes);

  // For a process that turns out to read all shares itself.
  void ExpectAllShares() { shares_ = 1; }

  // The input that the worker expects to read; 0 if the size is unknown.
  double input_bytes() const { return all_input_bytes_ / shares_; }

 private:
  std::string Describe(double needed_bytes, double free_bytes) const;

  std::string cache_dir_;
  size_t shares_;
  bool counts_keys_;
  double all_input_bytes_ = 0;
  double uniform_bytes_ = 0;    // of the first blocks that are stored alike
  uint64_t checked_bytes_ = 0;  // of the cache
  bool logged_ = false;
};

}  // namespace paramo
