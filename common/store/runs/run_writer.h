// Writes sorted records as runs into one file of pages.
#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "common/store/pages/page.h"
#include "common/store/pages/page_store.h"
#include "common/store/runs/run.h"

namespace paramo {

// How much memory the index of a run may take.
struct RunDensity {
  size_t page_bytes = kDiskBlockBytes;  // or a multiple
  size_t filter_bytes = 0;
};

// Decides whether a file is aligned: if it has rows that will be fetched, and
// padding adds at most a fifth. That holds for records of up to 682 bytes.
class AlignmentChoice {
 public:
  void AddRun(uint64_t bytes, size_t record_bytes_max, bool resident);
  bool aligned() const { return fetched_ && padding_bytes_ <= bytes_ / 5; }

 private:
  bool fetched_ = false;
  uint64_t bytes_ = 0;
  uint64_t padding_bytes_ = 0;  // in the worst case
};

// Threads: one at a time.
class RunWriter {
 public:
  explicit RunWriter(PageFileWriter& file) : file_(file) {}

  void Begin(RunDensity density);

  // Keys must ascend within a run. Errors: of the disk
  absl::Status Add(absl::string_view record);

  // Returns the run without its file and sequence number, or nothing if it has
  // no records. Errors: of the disk
  absl::StatusOr<std::optional<Run>> End();

 private:
  absl::Status WritePage();

  PageFileWriter& file_;
  size_t page_bytes_ = 0;
  size_t page_end_bytes_ = 0;  // the limit of page_
  size_t record_bytes_max_ = 0;
  PageBuilder page_;
  RunExtent extent_;
  Key last_key_ = 0;
  std::vector<Key> first_keys_;
  KeyFilter filter_;
};

}  // namespace paramo
