// Decides which runs of a table shard to merge.
#pragma once

#include <cstddef>
#include <cstdint>

#include "absl/types/span.h"
#include "server/store/shard_flush.h"

namespace paramo {

// Runs [begin, end) of a list. Empty if no merge is due.
struct MergeRange {
  size_t begin = 0;
  size_t end = 0;

  bool empty() const { return begin == end; }
};

// `run_bytes` are the sizes of the runs, oldest first.
//
// All runs are merged when they take 1.5 times the size of the rows, or 1.2
// times on a disk that is short of space. Otherwise six or more neighbours are
// merged if that at least triples the largest, so a row is rewritten about
// log3(table size / flush size) times. From 20 runs on, the smallest six
// neighbours are merged regardless.
//
// A resident table is never read, and its sweeps replace its oldest runs.
// Only its small runs are merged.
MergeRange ChooseMerge(absl::Span<const uint64_t> run_bytes, TableUse use,
                       bool is_short_of_space = false);

// How far merging is behind for a table shard: 0 while it keeps up, and 1 at 40
// runs or when the runs take 2.5 times the size of the rows.
double MergeDebt(absl::Span<const uint64_t> run_bytes, TableUse use);

}  // namespace paramo
