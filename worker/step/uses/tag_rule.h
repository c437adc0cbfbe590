// How a job with model.l2 changes the tags of rows
// (docs/adr/0030-daily-runs.md).
#pragma once

#include <cmath>
#include <limits>

#include "worker/data/uses/key_uses.h"

namespace paramo {

// `uses.earlier` is the key's tag at the start of the job, and `tag` is the
// row's present tag. A result depends only on these, so any worker may write it
// at any time, and more than once.
struct TagRule {
  // False if the job trains on all data again, and so replaces the summary.
  bool adds = false;

  // Whether the key had a row at the start, which has not been deleted since.
  bool HasKeptRow(const KeyUses& uses, float tag) const {
    return uses.earlier > 0 && (tag == uses.earlier || tag == OfKeptRow(uses));
  }

  // Returns the tag that includes the job.
  float Apply(const KeyUses& uses, float tag) const {
    if (uses.earlier == 0) return uses.now;
    return HasKeptRow(uses, tag) ? OfKeptRow(uses) : OfRecreatedRow(uses);
  }

  // Returns the tag without the job.
  float Undo(const KeyUses& uses, float tag) const {
    if (tag == OfKeptRow(uses)) return uses.earlier;
    return tag == OfRecreatedRow(uses) ? 0 : tag;
  }

  float OfKeptRow(const KeyUses& uses) const {
    return adds ? uses.earlier + uses.now : uses.now;
  }

  // This is `now`, changed in its last bits if a kept row could have that tag.
  float OfRecreatedRow(const KeyUses& uses) const {
    float tag = uses.now;
    while (HasKeptRow(uses, tag)) {
      tag = std::nextafter(tag, std::numeric_limits<float>::infinity());
    }
    return tag;
  }
};

}  // namespace paramo
