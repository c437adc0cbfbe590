// Finds records by key, in batches.
#pragma once

#include <cstddef>
#include <span>

#include "absl/functional/function_ref.h"
#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "common/store/pages/page_store.h"
#include "common/store/runs/run.h"

namespace paramo {

struct KeyLookup {
  std::span<const Run> runs;  // oldest first; they need an index
  Key key = 0;
};

// `record` is valid during the call, and may be a tombstone.
using OnRecord = absl::FunctionRef<void(
    size_t index, const absl::StatusOr<absl::string_view>& record)>;

// Calls `visit` with the newest record of each key, or with an error, in any
// order. It is not called for a key that no run has.
//
// Errors:  DATA_LOSS  the page that would hold the key is missing or damaged;
//                     PageStore::ReportDamage may change the code
// Threads: any. Blocks on the disk.
// Cost:    a filter probe per run, and usually one page read per key. The reads
//          are in flight together, and ascending keys share them.
void FindRecords(const PageStore& pages, std::span<const KeyLookup> lookups,
                 OnRecord visit);

}  // namespace paramo
