// Reads the store's files slowly in the background, so that damage in rows that
// no request reads is found while another replica still has them.
#pragma once

#include <functional>
#include <string>
#include <thread>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "common/base/mutex.h"
#include "server/store/row_store.h"

namespace paramo {

// It opens each file anew and bypasses the page cache where the file system
// allows that, so it sees what a restart would see: also a deleted file, or a
// damaged index that the open database has in memory. Damaged runs go to the
// store's damage handler.
//
// Owned by the server and destroyed before the store. One thread, "row-scrub".
class RowScrubber {
 public:
  struct Options {
    // A pass over all files is spread over this time.
    absl::Duration interval;
    // Called with DATA_LOSS for a damaged file of run lists and shard states.
    std::function<void(const absl::Status&)> on_store_damaged;
  };

  RowScrubber(const RowStore& store, Options options);
  ~RowScrubber();
  RowScrubber(const RowScrubber&) = delete;
  RowScrubber& operator=(const RowScrubber&) = delete;

 private:
  void Run();
  void CheckEntries();
  bool CheckRuns();
  bool Rest(absl::Duration time);  // false: the scrubber is stopping

  const RowStore& store_;
  const Options options_;
  bool hurried_ = false;  // a test waits for this pass; only thread_ uses it

  Mutex mu_;
  CondVar wake_;
  bool stopping_ ABSL_GUARDED_BY(mu_) = false;

  std::thread thread_;
};

}  // namespace paramo
