// The hook through which snapshots see rows before they change.
#pragma once

#include <cstdint>

#include "absl/strings/string_view.h"
#include "common/base/ids.h"

namespace paramo {

// Creating, evicting and loading a row are not reported. `record` is the stored
// form of a row or pending key, valid during the call. Threads: the shard's
// strand.
class RowObserver {
 public:
  virtual ~RowObserver() = default;

  // The row is about to change and to take the lsn of the applied record.
  virtual void BeforeChange(absl::string_view record) = 0;
  // The row of the last BeforeChange stayed exactly as it was.
  virtual void ChangeSkipped() = 0;
  // Record `lsn` is about to delete the row.
  virtual void BeforeDelete(absl::string_view record, Lsn lsn) = 0;
};

}  // namespace paramo
