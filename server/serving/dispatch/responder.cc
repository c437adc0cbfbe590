#include "server/serving/dispatch/responder.h"

#include <algorithm>

#include "common/base/log.h"
#include "common/base/status.h"
#include "paramo/v1/serving.pb.h"

namespace paramo::serving {
namespace {

constexpr absl::Duration kCancelCheckPeriod = absl::Milliseconds(50);

}  // namespace

CallState Responder::Begin(TrackedCall tracked, const v1::ServingTarget& target,
                           RequestClass& resources,
                           RequestMetrics& metrics) const {
  const CallLife& life = tracked.life;
  const bool is_forwarded = target.shard_count() != 0;
  RequestCapacity& capacity =
      is_forwarded ? resources.forwarded : resources.direct;
  RequestScope scope = {
      .peers = options_.peers,
      .budget = capacity.budget,
      .queue = resources.queue,
      .caller = tracked.call->identity(),
      .is_forwarded = is_forwarded,
      .forwarding = {.timeout = life.WaitLimit(),
                     .repeats = !target.fail_fast(),
                     .cancelled = [life] { return life.IsCancelled(); }}};
  return {std::move(tracked.call), life, metrics, capacity.threads,
          std::move(scope)};
}

absl::Status Responder::OpenVersion(const v1::ServingTarget& target,
                                    RequestScope& scope) const {
  PARAMO_RETURN_IF_ERROR(scope.CheckAccess(model_table_));
  if (!target.model().empty() && target.model() != options_.self.model) {
    return absl::NotFoundError(absl::StrCat("the replica serves the model ",
                                            options_.self.model, ", not ",
                                            Printable(target.model(), 128)));
  }
  if (scope.version == nullptr) {
    PARAMO_ASSIGN_OR_RETURN(scope.version,
                            AwaitVersion(target, scope.forwarding));
  } else if (target.version() != 0) {
    options_.pool.Keep(target.version());
  }
  const Sharding& sharding = options_.peers.sharding();
  if (scope.is_forwarded &&
      (target.shard() != sharding.shard ||
       target.shard_count() != sharding.count ||
       target.snapshot_id() != scope.version->snapshot_id)) {
    return absl::FailedPreconditionError(
        "the replicas differ in --model, --store, --shards or --peers");
  }
  if (target.snapshot_id() != 0 &&
      target.snapshot_id() != scope.version->snapshot_id) {
    return absl::NotFoundError(
        absl::StrCat("the store was replaced and has another version ",
                     scope.version->number));
  }
  return absl::OkStatus();
}

absl::StatusOr<VersionPtr> Responder::AwaitVersion(
    const v1::ServingTarget& target, const CallPolicy& policy) const {
  if (target.version() == 0) {
    if (VersionPtr current = options_.pool.current()) return current;
    return absl::UnavailableError(
        absl::StrCat("not ready: ", options_.health().message()));
  }
  absl::Duration left =
      target.fail_fast() ? absl::ZeroDuration() : policy.timeout;
  do {
    auto version =
        options_.pool.Get(target.version(), std::min(left, kCancelCheckPeriod));
    if (!version.ok() || *version != nullptr) return version;
    left -= kCancelCheckPeriod;
  } while (left > absl::ZeroDuration() && !policy.cancelled());
  return StillLoading(target.version());
}

}  // namespace paramo::serving
