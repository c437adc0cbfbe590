// The kernels that check a batch's calls, pool their rows, and list the terms
// of their gradients. Each launch serves any number of calls. The pooling in
// client/core/calls defines the right answers.
#pragma once

#include <cmath>
#include <cstddef>
#include <cstdint>

#include "common/cuda/key_sums.h"
#include "common/cuda/plan_kernels.h"

namespace paramo::kernel {

enum class Pooling : uint8_t { kRows, kSum, kMean, kMax };

// What CheckCalls has found. Several threads may set one flag.
struct Verdict {
  uint8_t has_other_ids;
  // They do not ascend from 0, or the last bag ends before the last id.
  uint8_t has_odd_offsets;
};

// One call of a table.
struct Call {
  size_t first_item = 0;  // within a launch
  Pooling pooling = Pooling::kRows;
  bool has_padding = false;
  uint64_t padding = 0;
  uint32_t dim = 0;
  uint32_t count = 0;  // of ids
  uint32_t bags = 0;
  uint32_t offset_count = 0;         // `bags`, or one more
  const uint64_t* ids = nullptr;     // only CheckCalls reads the call's own
  const int64_t* offsets = nullptr;  // null: all bags have the same size
  const float* weights = nullptr;    // null: all are 1
  uint32_t begin = 0;                // the position of its first id in the plan
  uint32_t first_row = 0;            // of `rows`
  const float* rows = nullptr;       // those of its table
  // The outputs or their gradients, in blocks of `block_bags` rows.
  float* values = nullptr;
  size_t stride = 0;
  size_t block_stride = 0;
  uint32_t block_bags = ~uint32_t{0};
  // PoolBags writes this unless it is null. For a mean, it has the size of each
  // bag. For a maximum, it has the index of the id that gave each element.
  uint32_t* saved = nullptr;
  float* weight_gradients = nullptr;  // [count]
  // If the host has not waited for a bad verdict, all results become NaN.
  Verdict* verdict = nullptr;
};

// The calls of one launch. They ascend by `first_item`, and each has an item.
struct Calls {
  const Call* calls;
  size_t count;
  Plan plan;
};

PARAMO_KERNEL const Call& CallOf(const Calls& all, size_t item) {
  const auto has_begun = [&](size_t i) {
    return all.calls[i].first_item <= item;
  };
  return all.calls[PartitionPoint(all.count, has_begun) - 1];
}

// Returns the index of the bag's first id, which is in range for any offsets.
PARAMO_KERNEL uint32_t BagStart(const Call& call, uint32_t bag) {
  if (call.offsets == nullptr) return call.count / call.bags * bag;
  if (bag >= call.offset_count) return call.count;
  const auto offset = static_cast<uint64_t>(call.offsets[bag]);
  return offset < call.count ? static_cast<uint32_t>(offset) : call.count;
}

PARAMO_KERNEL uint32_t BagOf(const Call& call, uint32_t index) {
  if (call.offsets == nullptr) return index / (call.count / call.bags);
  const auto has_ended = [&](size_t bag) {
    return call.offsets[bag + 1] <= index;
  };
  return static_cast<uint32_t>(PartitionPoint(call.bags - 1, has_ended));
}

PARAMO_KERNEL float* BagValues(const Call& call, uint32_t bag) {
  return call.values + bag / call.block_bags * call.block_stride +
         bag % call.block_bags * call.stride;
}

PARAMO_KERNEL const float* RowOf(const Plan& plan, const Call& call,
                                 uint32_t index) {
  const size_t row = plan.inverse[call.begin + index] - call.first_row;
  return call.rows + row * call.dim;
}

PARAMO_KERNEL bool IsPadding(const Plan& plan, const Call& call,
                             uint32_t index) {
  return call.has_padding && plan.ids[call.begin + index] == call.padding;
}

PARAMO_KERNEL bool IsRefuted(const Call& call) {
  return call.verdict != nullptr && (call.verdict->has_other_ids != 0 ||
                                     call.verdict->has_odd_offsets != 0);
}

// Compares the calls' ids with the plan's, and checks their offsets. The
// verdicts start as zeros. Items: for each call, max(count, offset_count).
struct CheckCalls {
  Calls all;
};

PARAMO_KERNEL void Run(const CheckCalls& k, size_t item) {
  const Call& call = CallOf(k.all, item);
  const size_t i = item - call.first_item;
  if (i < call.count && call.ids[i] != k.all.plan.ids[call.begin + i]) {
    call.verdict->has_other_ids = 1;
  }
  if (i == 0 && call.bags == 0 && call.count > 0) {
    call.verdict->has_odd_offsets = 1;
  }
  if (i >= call.offset_count) return;
  const int64_t offset = call.offsets[i];
  const bool ascends = i == 0 ? offset == 0 : offset >= call.offsets[i - 1];
  const bool fits = i < call.bags ? offset <= call.count : offset == call.count;
  if (!ascends || !fits) call.verdict->has_odd_offsets = 1;
}

// Items: for each call, bags * Lanes(dim).
struct PoolBags {
  Calls all;
};

PARAMO_KERNEL void Run(const PoolBags& k, size_t item) {
  const Call& call = CallOf(k.all, item);
  const size_t lanes = Lanes(call.dim);
  const size_t lane = (item - call.first_item) % lanes;
  const auto bag = static_cast<uint32_t>((item - call.first_item) / lanes);
  const Pooling pooling = call.pooling;
  float results[kThreadColumns] = {};
  uint32_t winners[kThreadColumns] = {};
  uint32_t size = 0;
  const uint32_t end = BagStart(call, bag + 1);
  for (uint32_t i = BagStart(call, bag); i < end; ++i) {
    // An `Embedding` returns its padding row, which only gets no gradient.
    if (pooling != Pooling::kRows && IsPadding(k.all.plan, call, i)) continue;
    const float* row = RowOf(k.all.plan, call, i);
    const float weight = call.weights == nullptr ? 1 : call.weights[i];
    for (size_t j = 0; j < kThreadColumns; ++j) {
      if (lane + j * lanes >= call.dim) break;
      const float value = weight * row[lane + j * lanes];
      if (size > 0 && pooling != Pooling::kMax) {
        results[j] += value;
      } else if (size == 0 || value > results[j]) {
        results[j] = value;
        winners[j] = i;
      }
    }
    ++size;
  }
  const bool divides = pooling == Pooling::kMean && size > 1;
  const bool is_refuted = IsRefuted(call);
  float* out = BagValues(call, bag);
  for (size_t j = 0; j < kThreadColumns; ++j) {
    const size_t d = lane + j * lanes;
    if (d >= call.dim) break;
    out[d] = divides ? results[j] / static_cast<float>(size) : results[j];
    if (is_refuted) out[d] = NAN;
    if (call.saved != nullptr && pooling == Pooling::kMax) {
      call.saved[size_t{bag} * call.dim + d] = winners[j];
    }
  }
  if (call.saved != nullptr && pooling == Pooling::kMean && lane == 0) {
    call.saved[bag] = size;
  }
}

// Prepares SumByKey. The calls have all positions from `begin` on, and their
// `first_item` is their `begin`. Items: the ids of all calls.
struct ListTerms {
  Calls all;
  size_t begin;
  Term* terms;  // by sorted position, from `begin` on
};

PARAMO_KERNEL void Run(const ListTerms& k, size_t item) {
  const uint32_t position = k.all.plan.order[k.begin + item];
  const Call& call = CallOf(k.all, position);
  const uint32_t index = position - call.begin;
  Term term = {nullptr, nullptr, index, 1};
  if (call.bags > 0 && !IsPadding(k.all.plan, call, index)) {
    const uint32_t bag = BagOf(call, index);
    term.values = BagValues(call, bag);
    if (call.weights != nullptr) term.scale = call.weights[index];
    if (call.pooling == Pooling::kMean) {
      term.scale = 1 / static_cast<float>(call.saved[bag]);
    } else if (call.pooling == Pooling::kMax) {
      term.winners = call.saved + size_t{bag} * call.dim;
    }
    if (IsRefuted(call)) term = {term.values, nullptr, index, NAN};
  }
  k.terms[item] = term;
}

// Computes the gradients of per-sample weights. Items: the ids of all calls.
struct DotRows {
  Calls all;
};

PARAMO_KERNEL void Run(const DotRows& k, size_t item) {
  const Call& call = CallOf(k.all, item);
  const auto index = static_cast<uint32_t>(item - call.first_item);
  float sum = 0;
  if (call.bags > 0 && !IsPadding(k.all.plan, call, index)) {
    const float* grad = BagValues(call, BagOf(call, index));
    const float* row = RowOf(k.all.plan, call, index);
    for (size_t d = 0; d < call.dim; ++d) sum += grad[d] * row[d];
  }
  call.weight_gradients[index] = sum;
}

}  // namespace paramo::kernel
