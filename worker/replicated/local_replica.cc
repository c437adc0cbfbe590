#include "worker/replicated/local_replica.h"

#include <algorithm>
#include <bit>
#include <cstddef>
#include <span>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "common/base/status.h"
#include "common/update/row_header.h"
#include "worker/job/schedule_factor.h"
#include "worker/reference/reference_table.h"
#include "worker/step/client_status.h"

namespace paramo {
namespace {

constexpr size_t kHeaderFloats = sizeof(RowHeader) / sizeof(float);
constexpr size_t kStepIndex = offsetof(RowHeader, step) / sizeof(float);

std::vector<TableSpec> SpecsOf(const std::vector<Tensor>& tensors) {
  std::vector<TableSpec> specs;
  specs.reserve(tensors.size());
  for (const Tensor& tensor : tensors) specs.push_back(tensor.info().spec);
  return specs;
}

size_t ValueCount(const TableSpec& spec) {
  size_t count = 1;
  for (const uint64_t extent : spec.shape) count *= extent;
  return count;
}

size_t BlocksOf(const TableSpec& spec) {
  return (ValueCount(spec) + spec.dim - 1) / spec.dim;
}

// Records are 8-byte aligned.
size_t RecordFloats(const TableSpec& spec) {
  return (kHeaderFloats + spec.dim + SlotFloats(spec) + 1) / 2 * 2;
}

// Removes up to `count` elements from the front of `rest` and returns them.
template <typename T>
std::span<T> TakeFront(std::span<T>& rest, size_t count) {
  count = std::min(count, rest.size());
  return std::exchange(rest, rest.subspan(count)).first(count);
}

}  // namespace

LocalReplica::LocalReplica(const std::vector<Tensor>& tensors)
    : LocalReplica(SpecsOf(tensors)) {
  tensors_ = tensors;
}

LocalReplica::LocalReplica(const std::vector<TableSpec>& specs) {
  size_t floats = 0;
  for (const TableSpec& spec : specs) {
    floats += BlocksOf(spec) * RecordFloats(spec);
  }
  state_.resize(floats);
  std::span<float> rest = state_;
  for (const TableSpec& spec : specs) {
    auto rule = MakeRule(spec.rule.name, spec.rule.params);
    PARAMO_CHECK(rule.ok());  // the caller has validated the spec
    std::vector<float*> records(BlocksOf(spec));
    for (float*& record : records)
      record = TakeFront(rest, RecordFloats(spec)).data();
    parts_.push_back({spec, *std::move(rule), std::move(records)});
  }
}

void LocalReplica::CopyValues(size_t tensor, std::span<float> values) const {
  const Part& part = parts_[tensor];
  for (const float* record : part.records) {
    const auto block = TakeFront(values, part.spec.dim);
    std::copy_n(record + kHeaderFloats, block.size(), block.begin());
  }
}

void LocalReplica::SetValues(size_t tensor, std::span<const float> values) {
  const Part& part = parts_[tensor];
  for (float* record : part.records) {
    std::ranges::copy(TakeFront(values, part.spec.dim), record + kHeaderFloats);
  }
}

absl::Status LocalReplica::Apply(std::span<const float> gradients,
                                 uint64_t step) {
  if (is_frozen_) return absl::OkStatus();
  std::vector<float> padded;
  for (const Part& part : parts_) {
    const TableSpec& spec = part.spec;
    const double factor = ScheduleFactor(spec.schedule, step);
    std::span<const float> rest = TakeFront(gradients, ValueCount(spec));
    for (float* record : part.records) {
      const auto block = TakeFront(rest, spec.dim);
      padded.assign(block.begin(), block.end());
      padded.resize(spec.dim);
      Clip(spec.clipping, std::span(padded));
      auto* row = reinterpret_cast<std::byte*>(record);
      const float* gradient = padded.data();
      if (part.rule->Apply({spec.dim, &row, &gradient, 1, factor}) > 0) {
        return absl::OutOfRangeError(
            absl::StrCat("the update of ", spec.name, " is not finite at step ",
                         step, "; lower optimizer.lr in the job file"));
      }
    }
  }
  return absl::OkStatus();
}

absl::Status LocalReplica::Load() {
  for (size_t tensor = 0; const Part& part : parts_) {
    const TableSpec& spec = part.spec;
    const Result<RowBatch> rows = tensors_[tensor++].Read();
    PARAMO_RETURN_IF_ERROR(FromClient(rows.status()));
    std::span<const float> values = rows->values;
    std::span<const float> slots = rows->slots;
    for (size_t block = 0; float* record : part.records) {
      record[kStepIndex] = std::bit_cast<float>(rows->counters[block++].step);
      std::ranges::copy(TakeFront(values, spec.dim), record + kHeaderFloats);
      std::ranges::copy(TakeFront(slots, SlotFloats(spec)),
                        record + kHeaderFloats + spec.dim);
    }
  }
  return absl::OkStatus();
}

absl::Status LocalReplica::Store(
    absl::FunctionRef<absl::Status(const PushPart&)> send) const {
  for (size_t tensor = 0; const Part& part : parts_) {
    const TableSpec& spec = part.spec;
    RowBatch rows;
    rows.values.resize(ValueCount(spec));
    CopyValues(tensor, rows.values);
    for (const float* record : part.records) {
      const float* slots = record + kHeaderFloats + spec.dim;
      rows.slots.insert(rows.slots.end(), slots, slots + SlotFloats(spec));
      rows.counters.push_back({std::bit_cast<uint32_t>(record[kStepIndex])});
    }
    PARAMO_RETURN_IF_ERROR(
        send(PushPart(tensors_[tensor++], rows.values).AsAssign(rows.state())));
  }
  return absl::OkStatus();
}

}  // namespace paramo
