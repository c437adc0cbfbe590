#include "worker/step/uses/step_uses.h"

#include <algorithm>
#include <optional>
#include <span>
#include <utility>

#include "common/base/status.h"
#include "common/model/feature_model.h"
#include "worker/data/phase_progress.h"
#include "worker/data/stop_request.h"
#include "worker/step/uses/count_uses.h"

namespace paramo {

StepUses::StepUses(Cluster& cluster, const Workload& work, Table weights,
                   const UseLists& lists, const UsePlan& plan)
    : work_(work),
      batches_(work.job.Plan(work.train->examples())),
      lists_(lists),
      rule_(plan.rule),
      shares_(lists, plan, FindShareEnds(work), work.job.cache_dir),
      writer_(cluster, std::move(weights), lists, plan.rule,
              work.job.prefetch_staleness) {}

absl::Status StepUses::Prepare(StepInput& input) {
  return shares_.Find(input.batch.indices, input.keys.parts[kWeightTable].keys,
                      input.uses);
}

void StepUses::AddParts(const StepInput& input, int side,
                        std::vector<PullPart>& parts) {
  tags_[side].resize(input.uses.size());
  if (input.uses.empty()) return;
  parts.emplace_back(*input.plans[kWeightTable], tags_[side]).AsTags();
}

const std::vector<KeyUses>& StepUses::Collect(const StepInput& input,
                                              uint64_t clock, int side) {
  const std::vector<uint64_t>& keys = input.keys.parts[kWeightTable].keys;
  const std::span<const uint32_t> places = input.FindPlaces(kWeightTable);
  std::vector<UsedKey> untagged;
  collected_ = input.uses;
  for (size_t k = 0; k < keys.size(); ++k) {
    KeyUses& uses = collected_[k];
    const float tag = tags_[side][places.empty() ? k : places[k]];
    if (tag != rule_.Apply(uses, tag)) untagged.push_back({keys[k], uses});
    // A deletion ends the earlier uses at once.
    if (!rule_.adds || !rule_.HasKeptRow(uses, tag)) uses.earlier = 0;
  }
  std::optional<uint64_t> number;
  if (input.batch.epoch == 0) {
    const auto [data_shard, batch] = BatchId::Of(input.batch);
    number = data_shard * batches_.batches_per_data_shard + batch;
  }
  if (writes_tags_) writer_.Add(clock, number, std::move(untagged));
  writer_.Advance(clock);
  return collected_;
}

// Every key occurs in the first epoch.
absl::Status StepUses::TagRemainingBatches() {
  PARAMO_ASSIGN_OR_RETURN(
      const auto unmarked,
      lists_.FindUnmarkedBatches(batches_.batches_per_epoch()));
  BatchReader reader(*work_.train, batches_);
  PhaseProgress progress("storing the keys' uses for model.l2", "batches");
  for (size_t i = 0; i < unmarked.size(); ++i) {
    PARAMO_RETURN_IF_ERROR(progress.Advance(i, 1.0 * i / unmarked.size()));
    PARAMO_RETURN_IF_ERROR(TagBatch(reader, unmarked[i]));
    if (writer_.HasFullRequest() || i + 1 == unmarked.size()) {
      PARAMO_RETURN_IF_ERROR(writer_.Flush(CheckStopRequest));
    }
  }
  progress.Finish();
  return absl::OkStatus();
}

absl::Status StepUses::TagBatch(BatchReader& reader, uint64_t number) {
  const uint64_t per_shard = batches_.batches_per_data_shard;
  Batch batch;
  PARAMO_RETURN_IF_ERROR(reader.Read(
      {number / per_shard, static_cast<uint32_t>(number % per_shard)}, batch));
  const std::span<const uint64_t> keys = batch.sparse.keys;
  std::vector<KeyUses> uses;
  PARAMO_RETURN_IF_ERROR(shares_.Find(batch.indices, keys, uses));
  std::vector<UsedKey> used(keys.size());
  for (size_t k = 0; k < keys.size(); ++k) used[k] = {keys[k], uses[k]};
  writer_.Add(/*clock=*/0, number, std::move(used));
  return absl::OkStatus();
}

}  // namespace paramo
