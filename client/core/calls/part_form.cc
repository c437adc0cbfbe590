#include "client/core/calls/part_form.h"

#include <algorithm>

#include "absl/strings/str_cat.h"
#include "client/core/compression/error_feedback.h"
#include "common/base/status.h"

namespace paramo::client {
namespace {

using wire::Form;

static_assert(sizeof(RowCounters) == Form::kCounterBytes);

// Sets the form to `bits` plus those of the state that is present.
absl::Status SetStateForm(uint32_t bits, const RowState& state, Part& part) {
  const size_t rows = part.split().order.size();
  if (!state.slots.empty()) {
    const TableSpec& spec = part.handle->info.spec;
    bits |= Form::kSlots;
    part.slot_floats = SlotFloats(spec);
    if (state.slots.size() != rows * part.slot_floats) {
      return absl::InvalidArgumentError(absl::StrCat(
          "slots has ", state.slots.size(), " floats; ", rows, " rows of rule ",
          spec.rule.name, " need ", rows * part.slot_floats));
    }
  }
  if (!state.counters.empty()) {
    bits |= Form::kCounters;
    if (state.counters.size() != rows) {
      return absl::InvalidArgumentError(
          absl::StrCat("counters has ", state.counters.size(), " entries for ",
                       rows, " rows"));
    }
  }
  part.form = Form(bits);
  return absl::OkStatus();
}

absl::Status CheckFinite(const Part& part, std::span<const float> floats,
                         size_t width, const char* what) {
  for (uint32_t row = 0; !floats.empty(); ++row) {
    const auto size = static_cast<uint32_t>(std::min(width, floats.size()));
    if (!F32().finite(reinterpret_cast<const uint8_t*>(floats.data()), size)) {
      return absl::InvalidArgumentError(absl::StrCat(
          "the ", what, " assigned to ", part.keys.empty() ? "block " : "key ",
          part.KeyAt(row), " has a NaN or an infinity"));
    }
    floats = floats.subspan(size);
  }
  return absl::OkStatus();
}

absl::Status CheckDistinct(const Part& part) {
  const Split& split = part.split();
  for (uint32_t u = 0; u + 1 < split.starts.size(); ++u) {
    if (split.Positions(u).size() == 1) continue;
    return absl::InvalidArgumentError(absl::StrCat(
        "key ", part.KeyAt(split.First(u)), " is assigned more than once"));
  }
  return absl::OkStatus();
}

}  // namespace

absl::Status SetForm(const PullPart& in, Part& part) {
  if (in.tags) {
    part.form = Form(Form::kTags);
    return in.slots.empty() && in.counters.empty()
               ? absl::OkStatus()
               : absl::InvalidArgumentError("AsTags cannot use WithState");
  }
  part.slots = in.slots;
  part.counters = in.counters;
  return SetStateForm(0, {in.slots, in.counters}, part);
}

absl::Status SetForm(const PushPart& in, Part& part) {
  if (in.feedback != nullptr) PARAMO_RETURN_IF_ERROR(in.feedback->Check(in));
  part.feedback = in.feedback;
  if (in.kind == PushPart::Kind::kGradient) {
    if (!wire::IsValidLrScale(in.lr_scale)) {
      return absl::InvalidArgumentError(
          absl::StrCat("lr_scale is ", in.lr_scale, "; it must be 0 to ",
                       wire::kLrScaleMax));
    }
    part.lr_scale = in.lr_scale;
    if (in.lr_scale != 1) part.form = Form(Form::kLrScale);
    return absl::OkStatus();
  }
  if (in.initial || !in.pulled.empty() || in.lr_scale != 1) {
    return absl::InvalidArgumentError(
        "an assign or delete cannot use AsInitial, WithPulled or WithLrScale");
  }
  if (in.kind == PushPart::Kind::kDelete) {
    part.form = Form(Form::kDelete);
    return in.grads.empty()
               ? absl::OkStatus()
               : absl::InvalidArgumentError("a delete has no values");
  }
  if (in.kind == PushPart::Kind::kTags) {
    part.form = Form(Form::kTags);
    return CheckDistinct(part);
  }
  part.assigned = in.state;
  PARAMO_RETURN_IF_ERROR(SetStateForm(Form::kAssign, in.state, part));
  PARAMO_RETURN_IF_ERROR(CheckDistinct(part));
  PARAMO_RETURN_IF_ERROR(CheckFinite(part, in.grads, part.dim(), "value"));
  return CheckFinite(part, in.state.slots, part.slot_floats, "state");
}

}  // namespace paramo::client
