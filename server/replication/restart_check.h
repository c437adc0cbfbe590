// Whether a restarted replica still has the records that it acknowledged.
#pragma once

#include <algorithm>

#include "common/base/ids.h"

namespace paramo {

// Rule 3.18. An older copy of a data directory looks intact, so only another
// process can confirm a restarted replica.
class RestartCheck {
 public:
  void NoteRestart() {
    has_restarted_ = true;
    is_unconfirmed_ = true;
  }

  // The replica is in sync, but lacks a record up to the primary's `committed`.
  void NoteMissing(Lsn committed) {
    if (!has_restarted_) return;
    is_unconfirmed_ = true;
    missed_commit_ = std::max(missed_commit_, committed);
  }

  // The replica has all records up to the primary's `committed`.
  void NoteMatched(Lsn committed) {
    if (committed >= missed_commit_) Confirm();
  }

  void Confirm() {
    is_unconfirmed_ = false;
    missed_commit_ = 0;
  }

  bool is_unconfirmed() const { return is_unconfirmed_; }
  bool is_outdated() const { return missed_commit_ != 0; }
  Lsn missed_commit() const { return missed_commit_; }

 private:
  bool has_restarted_ = false;
  bool is_unconfirmed_ = false;
  Lsn missed_commit_ = 0;
};

}  // namespace paramo
