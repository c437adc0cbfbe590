// Copies of the marks of `log/` and `rows/` in `meta/`. They show a loss when
// `marks/` was deleted or restored together with those folders. An older
// `meta/` needs no such copy: the coordinator refuses its cluster state.
#pragma once

#include <map>
#include <string>
#include <utility>

#include "absl/status/status.h"
#include "server/store/meta_store.h"

namespace paramo {

// Threads: one at a time.
class MarkCopies {
 public:
  // Replaces each mark that is missing or older than its copy. Call it before
  // the rows and the log are opened.
  // Errors: of the disk
  static absl::Status Restore(const std::string& data_dir,
                              const MetaStore& meta);
  // Call it before `rows/` is replaced with a new store.
  static absl::Status ForgetRows(MetaStore& meta);

  MarkCopies(std::string data_dir, MetaStore& meta)
      : data_dir_(std::move(data_dir)), meta_(meta) {}

  // Copies the marks that have changed. A copy may lag, so errors are ignored.
  void Save();

 private:
  const std::string data_dir_;
  MetaStore& meta_;
  std::map<std::string, std::string> saved_;
};

}  // namespace paramo
