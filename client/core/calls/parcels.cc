// MakeParcels: which keys of a call travel in which section.
#include <algorithm>
#include <numeric>

#include "absl/container/flat_hash_map.h"
#include "absl/container/inlined_vector.h"
#include "client/core/calls/call.h"
#include "common/base/latest_rule.h"
#include "common/base/limits.h"
#include "common/wire/bundle.h"

namespace paramo::client {
namespace {

// What MakeParcels needs to know about a part.
struct PartShape {
  size_t row_bytes = 0;  // with its key
  uint32_t rows_max = 0;
  size_t parcel_bytes_max = kRequestBytesTarget;
  // Slices of one group may share a parcel. A part without one is sent alone.
  std::optional<int> group;
  uint32_t same_table = Slice::kNoPart;  // the last earlier push to its table
  bool returned_only = false;            // see Parcel
};

constexpr int kPullGroup = 1 << 8;  // after those of all durabilities
constexpr int kRefreshGroup = kPullGroup + 1;

// Of the gradients for one shard, in a call that records a data position.
constexpr size_t kWholeStepBytesMax = kMessageBytesMax / 2;

using Shapes = absl::InlinedVector<PartShape, 4>;
using Indices = absl::InlinedVector<uint32_t, kShardsDefault + 1>;

// Whether the pushes can return all that the call pulls, except refreshes.
bool PullsOnlyTensors(std::span<const Part> parts) {
  return std::ranges::all_of(parts, [](const Part& part) {
    return !part.is_pull || part.refreshes ||
           (part.keys.empty() && part.codec == &F32() && part.form.plain());
  });
}

bool RecordsPosition(std::span<const Part> parts) {
  return std::ranges::any_of(parts, [](const Part& part) {
    return !part.is_pull && !part.form.edits() &&
           part.handle->info.spec.rule.name == kLatestRule;
  });
}

Shapes ShapesOf(std::span<const Part> parts) {
  Shapes shapes(parts.size());
  absl::flat_hash_map<TableId, uint32_t> pushed;
  const bool whole = RecordsPosition(parts);
  for (uint32_t i = 0; i < parts.size(); ++i) {
    const Part& part = parts[i];
    PartShape& shape = shapes[i];
    // The server may have to load every row, even for a delete or a compressed
    // push. The last term keeps a section's rows within 16 MiB there.
    shape.row_bytes = std::max({sizeof(Key) + part.value_bytes(),
                                sizeof(Key) + part.codec->row_bytes(part.dim()),
                                part.handle->stored_row_bytes / 4});
    if (whole && !part.is_pull) shape.parcel_bytes_max = kWholeStepBytesMax;
    shape.rows_max = static_cast<uint32_t>(
        std::max<size_t>(1, shape.parcel_bytes_max / shape.row_bytes));
    if (parts.size() == 1) continue;
    if (part.is_pull) {
      shape.group = part.refreshes ? kRefreshGroup : kPullGroup;
      continue;
    }
    if (!part.form.edits()) {
      shape.group =
          whole ? 0 : static_cast<int>(part.handle->info.spec.durability);
    }
    const auto [last, is_new] = pushed.try_emplace(part.handle->info.id, i);
    if (!is_new) shape.same_table = std::exchange(last->second, i);
  }
  if (!pushed.empty() && PullsOnlyTensors(parts)) {
    for (uint32_t i = 0; i < parts.size(); ++i) {
      shapes[i].returned_only = parts[i].is_pull && !parts[i].refreshes &&
                                !pushed.contains(parts[i].handle->info.id);
    }
  }
  return shapes;
}

// Pushes, pulls, the pulls that are only returned, and refreshes. Pushes are
// put in order of group, unless that could reorder two pushes to one table.
Indices OrderOf(std::span<const Part> parts, const Shapes& shapes) {
  const auto rank_of = [&](uint32_t i) {
    if (!parts[i].is_pull) return 0;
    return parts[i].refreshes ? 3 : shapes[i].returned_only ? 2 : 1;
  };
  Indices order;
  for (const int rank : {0, 1, 2, 3}) {
    for (uint32_t i = 0; i < parts.size(); ++i) {
      if (rank_of(i) == rank) order.push_back(i);
    }
  }
  const auto group_of = [&](uint32_t i) { return shapes[i].group; };
  if (!std::ranges::is_sorted(order, {}, group_of) &&
      std::ranges::all_of(shapes, [](const PartShape& shape) {
        return shape.same_table == Slice::kNoPart;
      })) {
    std::ranges::stable_sort(order, {}, group_of);
  }
  return order;
}

// Fills call.slices by shard, and returns where those of each shard end.
Indices CutSlices(const Shapes& shapes, uint32_t shard_count, Call& call) {
  Indices next(shard_count + 1, 0);
  for (uint32_t i = 0; i < call.parts.size(); ++i) {
    const uint32_t rows_max = shapes[i].rows_max;
    for (const ShardRun& run : call.parts[i].split().runs) {
      const uint32_t rows = run.end - run.begin;
      next[run.shard + 1] += rows <= rows_max ? 1 : (rows - 1) / rows_max + 1;
    }
  }
  std::partial_sum(next.begin(), next.end(), next.begin());
  call.slices.resize(next.back());
  for (const uint32_t i : OrderOf(call.parts, shapes)) {
    for (const ShardRun& run : call.parts[i].split().runs) {
      for (uint32_t begin = run.begin; begin < run.end;) {
        const uint32_t end =
            begin + std::min(run.end - begin, shapes[i].rows_max);
        call.slices[next[run.shard]++] = {i, begin, end};
        begin = end;
      }
    }
  }
  return next;
}

// Adds slices [first, end) of one shard, all pushes or all pulls.
void AddParcels(const Shapes& shapes, ShardId shard, uint32_t first,
                uint32_t end, Call& call) {
  for (uint32_t at = first; at < end; ++at) {
    const Slice& slice = call.slices[at];
    const PartShape& shape = shapes[slice.part];
    const size_t bytes = shape.row_bytes * (slice.end - slice.begin);
    if (at > first && shape.group.has_value()) {
      Parcel& open = call.parcels.back();
      // With room for the directory, and for lr_scale before the values.
      const size_t joined =
          open.bytes + bytes +
          (open.is_bundle() ? 1 : 2) * 2 * sizeof(wire::BundleEntry);
      const bool repeats =
          slice.part == call.slices[at - 1].part ||
          (shape.same_table != Slice::kNoPart && shape.same_table >= open.part);
      if (shape.group == shapes[open.part].group && !repeats &&
          open.slices < kBundlePartsMax && joined <= shape.parcel_bytes_max) {
        ++open.slices;
        open.bytes = joined;
        continue;
      }
    }
    call.parcels.push_back({slice, shard, at, /*slices=*/1, /*returned_only=*/0,
                            call.parts[slice.part].is_pull,
                            /*end_of_clock=*/false, kSectionBytes + bytes});
  }
}

// Lets `push` name the tensors of the next parcel that the call does not push.
void AddReturnedOnly(const Shapes& shapes, const Call& call, Parcel& push) {
  if (!shapes[push.part].group.has_value()) return;
  const auto count = static_cast<uint32_t>(std::ranges::count_if(
      call.SlicesOf((&push)[1]),
      [&](const Slice& slice) { return shapes[slice.part].returned_only; }));
  if (push.slices + count > kBundlePartsMax) return;
  push.returned_only = count;
  for (const Slice& slice : call.ReturnedOnlyOf(push)) {
    push.bytes +=
        2 * sizeof(wire::BundleEntry) + (slice.end - slice.begin) * sizeof(Key);
  }
}

}  // namespace

void MakeParcels(const ParcelOptions& options, Call& call) {
  const Shapes shapes = ShapesOf(call.parts);
  const Indices ends = CutSlices(shapes, options.shard_count, call);
  uint32_t first = 0;
  for (ShardId shard = 0; shard < options.shard_count; ++shard) {
    uint32_t pulls = first;
    while (pulls < ends[shard] &&
           !call.parts[call.slices[pulls].part].is_pull) {
      ++pulls;
    }
    AddParcels(shapes, shard, first, pulls, call);
    if (options.end_of_clock) {
      if (pulls == first) {
        Parcel& empty = call.parcels.emplace_back();
        empty.shard = shard;
        empty.bytes = kSectionBytes;
      }
      call.parcels.back().end_of_clock = true;
    }
    const size_t pushes_end = call.parcels.size();
    AddParcels(shapes, shard, pulls, ends[shard], call);
    if (first < pulls && pulls < ends[shard]) {
      AddReturnedOnly(shapes, call, call.parcels[pushes_end - 1]);
    }
    first = ends[shard];
  }
  for (const Parcel& parcel : call.parcels) call.bytes += parcel.bytes;
}

}  // namespace paramo::client
