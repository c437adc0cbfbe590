#include "worker/step/push_compression.h"

#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "worker/step/client_status.h"

namespace paramo {

absl::Status PushCompression::Start(const std::vector<Tensor>& tensors) {
  constexpr size_t kJobNameBytesKept = 116;  // a name has at most 128
  GroupOptions options;
  options.name = absl::StrCat(file_.job.substr(0, kJobNameBytesKept), ".rank-",
                              job_.rank());
  options.joins_snapshots = true;
  options.takes_over = true;
  options.lease = job_lease_ * 3 / 2;  // outlasts the job's
  auto group = Group::Join(cluster_, std::move(options));
  PARAMO_RETURN_IF_ERROR(FromClient(group.status()));
  for (const Tensor& tensor : tensors) {
    auto compressor =
        PushCompressor::Create(file_.compress.method, tensor.size());
    PARAMO_RETURN_IF_ERROR(FromClient(compressor.status()));
    compressors_.push_back(*std::move(compressor));
  }
  PARAMO_RETURN_IF_ERROR(Load(tensors));
  snapshots_ = *std::move(group);
  return absl::OkStatus();
}

std::vector<PushPart> PushCompression::Compress(std::vector<PushPart> parts,
                                                uint64_t clock) {
  if (file_.sync.has_rounds()) {
    CopyResiduals(before_push_);
    clock_after_push_ = clock + 1;
  }
  for (size_t tensor = 0; PushPart& part : parts) {
    if (part.whole) part.Compressed(compressors_[tensor++]);
  }
  return parts;
}

absl::Status PushCompression::JoinSnapshot() {
  std::vector<float> state;
  CopyResiduals(state);
  state.insert(state.end(), before_push_.begin(), before_push_.end());
  PARAMO_RETURN_IF_ERROR(store_.Save(job_, clock_after_push_, state));
  snapshots_->AwaitSnapshot(clock_after_push_);
  return store_.Clear(job_);
}

absl::Status PushCompression::SaveForSuccessor() {
  if (snapshots_ == nullptr) return absl::OkStatus();  // not training
  std::vector<float> state;
  CopyResiduals(state);
  return store_.Save(job_, ResidualStore::kAnyStep, state);
}

absl::Status PushCompression::Load(const std::vector<Tensor>& tensors) {
  PARAMO_ASSIGN_OR_RETURN(const auto clock, store_.FetchStep(job_));
  if (!clock.has_value()) return absl::OkStatus();
  size_t size = 0;
  for (const Tensor& tensor : tensors) size += tensor.size();
  const bool repeats_push = job_.first_clock() < *clock;
  std::vector<float> state(repeats_push ? 2 * size : size);
  PARAMO_RETURN_IF_ERROR(store_.Load(job_, state));
  std::span<const float> rest = std::span(state).last(size);
  for (size_t t = 0; t < tensors.size(); ++t) {
    PARAMO_RETURN_IF_ERROR(
        FromClient(compressors_[t].SetResidual(rest.first(tensors[t].size()))));
    rest = rest.subspan(tensors[t].size());
  }
  return store_.Clear(job_);
}

void PushCompression::CopyResiduals(std::vector<float>& out) const {
  out.clear();
  for (const PushCompressor& compressor : compressors_) {
    const std::vector<float> residual = compressor.residual();
    out.insert(out.end(), residual.begin(), residual.end());
  }
}

}  // namespace paramo
