// Cluster: finding out before a step's push whether there is room for it
// (docs/internals/quotas.md).
#include <algorithm>
#include <memory>
#include <utility>
#include <vector>

#include "client/core/calls/errors.h"
#include "client/core/core.h"
#include "common/routing/quotas.h"
#include "paramo/cluster.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo {
namespace {

// The pull of one part whose quota is full.
struct KeyCheck {
  std::shared_ptr<const client::TableHandle> handle;
  absl::Status refusal;  // if a key is new
  std::vector<uint64_t> keys;
  std::vector<float> rows = {};
  std::vector<RowCounters> counters = {};
};

std::vector<KeyCheck> PlanKeyChecks(client::View& view,
                                    std::span<const PushPart> parts) {
  google::protobuf::RepeatedPtrField<v1::Quota> quotas;
  view.ReadState(
      [&](const v1::ClusterState& state) { quotas = state.quotas(); });
  std::vector<KeyCheck> checks;
  for (const PushPart& part : parts) {
    const TableSpec& spec = part.handle->info.spec;
    const v1::Quota* quota = FindQuota(quotas, spec.name);
    if (quota == nullptr || part.keys.empty() ||
        part.kind == PushPart::Kind::kDelete ||
        part.kind == PushPart::Kind::kTags ||
        !IsFull(*quota,
                IsBookkeepingTable(spec.dim, spec.seed, spec.rule.name))) {
      continue;
    }
    checks.push_back({part.handle,
                      NewKeysError(*quota, spec.name),
                      {part.keys.begin(), part.keys.end()}});
  }
  return checks;
}

Status JudgeKeyChecks(const std::vector<KeyCheck>& checks) {
  for (const KeyCheck& check : checks) {
    if (!std::ranges::contains(check.counters, 0U, &RowCounters::count)) {
      continue;
    }
    ErrorDetails details =
        client::FromAbsl(check.refusal, "push", check.handle->info.spec.name)
            .details();
    details.applied = Applied::kNo;
    details.is_quota_full = true;
    details.hint = client::kFullQuotaHint;
    return {Code::kResourceExhausted, std::move(details)};
  }
  return {};
}

}  // namespace

inline namespace sdk {

bool Cluster::HasFullQuota() const {
  return core_->view().map()->has_full_quota();
}

Future<Status> Cluster::CheckQuotasAsync(std::span<const PushPart> parts) {
  if (Status bad = core_->CheckOpen(); !bad.ok()) return core_->MakeReady(bad);
  auto promise = core_->MakePromise<Status>();
  // Shared with the callback, so that the buffers outlive the pull.
  const auto checks = std::make_shared<std::vector<KeyCheck>>(
      PlanKeyChecks(core_->view(), parts));
  std::vector<PullPart> pulls;
  for (KeyCheck& check : *checks) {
    check.rows.resize(check.keys.size() * check.handle->info.spec.dim);
    check.counters.resize(check.keys.size());
    pulls
        .emplace_back(client::Core::MakeTable(check.handle), check.keys,
                      check.rows)
        .WithState({}, check.counters);
  }
  if (pulls.empty()) {
    promise.Set({});
  } else {
    PullAsync(pulls).then([checks, promise](const Status& pulled) mutable {
      promise.Set(pulled.ok() ? JudgeKeyChecks(*checks) : pulled);
    });
  }
  return promise.future();
}

bool Cluster::MayRefuseStep() const {
  return HasFullQuota() || core_->overdraft().exists();
}

Future<Status> Cluster::AdmitStepAsync(std::span<const PushPart> parts) {
  if (Status bad = core_->CheckOpen(); !bad.ok()) return core_->MakeReady(bad);
  auto promise = core_->MakePromise<Status>();
  if (Status overdrawn = core_->overdraft().Take(); !overdrawn.ok()) {
    promise.Set(std::move(overdrawn));
    return promise.future();
  }
  // A failed check is ignored. The push meets the same failure, and retries.
  CheckQuotasAsync(parts).then([promise](const Status& checked) mutable {
    promise.Set(checked.details().is_quota_full ? checked : Status());
  });
  return promise.future();
}

}  // namespace sdk
}  // namespace paramo
