// Reads runs in key order. Errors pass through PageStore::ReportDamage, which
// may change their code.
#pragma once

#include <functional>
#include <memory>
#include <span>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "common/store/pages/page.h"
#include "common/store/pages/page_store.h"
#include "common/store/runs/run.h"

namespace paramo {

// Yields the newest record of each key in some runs, tombstones included, in
// key order. Threads: one at a time.
class RunCursor {
 public:
  // Sees every page that is read, with the position of its run in `runs`.
  using OnPage = std::function<void(size_t run, const PageView& page)>;

  // `runs` are oldest first. They need an index unless `from` is 0.
  RunCursor(const PageStore& pages, std::span<const Run> runs, Key from = 0,
            OnPage on_page = nullptr);
  ~RunCursor();

  // The next record, valid until the next call; empty at the end.
  // Errors: DATA_LOSS  a page is missing or damaged; do not call again
  absl::StatusOr<absl::string_view> Next();
  // The position in `runs` of the run that had the last record.
  size_t last_run() const { return heap_.front().source; }

 private:
  struct Source;
  struct Head {
    Key key;
    size_t source;
  };
  static bool IsAfter(const Head& a, const Head& b);

  absl::Status Start();
  absl::Status SkipKey();
  void SiftDown();
  absl::Status TurnPage(size_t index);
  absl::Status ReadPage(size_t index);
  absl::Status TryReadPage(size_t index);

  const PageStore& pages_;
  const Key from_;
  const OnPage on_page_;
  std::vector<Source> sources_;
  std::vector<Head> heap_;  // its top is at the last record
  bool started_ = false;
};

}  // namespace paramo
