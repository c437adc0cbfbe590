// The kernels that find the distinct keys of a batch's ids. One sort orders the
// ids by table, shard and key, which is the order of the requests. Equal keys
// stay in the order of the ids, which is the order of their sums.
#pragma once

#include <cstddef>
#include <cstdint>

#include "common/cuda/key_sums.h"
#include "common/routing/routing.h"

namespace paramo::kernel {

// An array of up to three dimensions with any strides.
struct IdView {
  bool operator==(const IdView&) const = default;

  const uint64_t* first = nullptr;
  uint32_t sizes[3] = {1, 1, 1};
  int64_t strides[3] = {};
};

// The ids of one lookup, which are a range of the batch's positions.
struct IdRange {
  IdView view;
  uint32_t begin = 0;
  uint32_t member = 0;  // the index of its table in the batch
  TableId table = 0;
  uint32_t shard_count = 1;
};

struct SortedId {
  uint64_t key;
  uint32_t group;  // the member, and then the shard
  uint32_t position;
};

inline constexpr uint32_t kShardBits = 12;
inline constexpr size_t kMembersMax = size_t{1} << (32 - kShardBits);

struct IsSentBefore {
  PARAMO_KERNEL bool operator()(const SortedId& a, const SortedId& b) const {
    if (a.group != b.group) return a.group < b.group;
    return a.key != b.key ? a.key < b.key : a.position < b.position;
  }
};

// The arrays of a plan, each with an element for each of the n ids.
struct Plan {
  uint64_t* ids = nullptr;      // by position
  uint32_t* inverse = nullptr;  // by position: the row of its key
  // By sorted position:
  uint32_t* order = nullptr;  // the position
  uint32_t* rows = nullptr;   // the row of its key
  uint32_t* ranks = nullptr;  // see RankTerms
};

// Items: n.
struct ListIds {
  const IdRange* ranges;  // ascending, and none is empty
  size_t range_count;
  uint64_t* ids;
  SortedId* entries;
};

PARAMO_KERNEL void Run(const ListIds& k, size_t i) {
  const auto has_begun = [&](size_t at) { return k.ranges[at].begin <= i; };
  const IdRange& range = k.ranges[PartitionPoint(k.range_count, has_begun) - 1];
  const uint64_t* id = range.view.first;
  auto index = static_cast<uint32_t>(i - range.begin);
  for (int axis = 2; axis >= 0; --axis) {
    id += index % range.view.sizes[axis] * range.view.strides[axis];
    index /= range.view.sizes[axis];
  }
  const ShardId shard = ShardOf(range.table, *id, range.shard_count);
  k.ids[i] = *id;
  k.entries[i] = {*id, range.member << kShardBits | shard,
                  static_cast<uint32_t>(i)};
}

// Sorts the entries by IsSentBefore, runs MarkKeys, and replaces the marks with
// their running totals. The launcher implements this one. Items: n.
struct SortIds {
  SortedId* entries;
  uint32_t* rows;
  void* scratch;  // [SortScratchBytes(n)]
};

// A merge sort needs a copy of the entries, and a few numbers for each block.
constexpr size_t SortScratchBytes(size_t count) {
  return count * (sizeof(SortedId) + 1) + (size_t{1} << 16);
}

// Writes 1 where a further key begins. Items: n.
struct MarkKeys {
  const SortedId* entries;
  uint32_t* marks;
};

PARAMO_KERNEL void Run(const MarkKeys& k, size_t i) {
  const bool is_new = i > 0 && (k.entries[i].key != k.entries[i - 1].key ||
                                k.entries[i].group != k.entries[i - 1].group);
  k.marks[i] = is_new ? 1 : 0;
}

// Follows SortIds. Items: n.
struct ListKeys {
  const SortedId* entries;
  size_t count;
  Plan plan;
  // These two are in pinned memory, so only the distinct keys cross the bus.
  uint64_t* keys;
  uint64_t* ends;  // for each member that has ids: the row after its last
};

PARAMO_KERNEL void Run(const ListKeys& k, size_t i) {
  const SortedId entry = k.entries[i];
  const uint32_t row = k.plan.rows[i];
  k.plan.inverse[entry.position] = row;
  k.plan.order[i] = entry.position;
  if (i == 0 || k.plan.rows[i - 1] != row) k.keys[row] = entry.key;
  const uint32_t member = entry.group >> kShardBits;
  if (i + 1 == k.count || k.entries[i + 1].group >> kShardBits != member) {
    k.ends[member] = row + 1;
  }
}

}  // namespace paramo::kernel
