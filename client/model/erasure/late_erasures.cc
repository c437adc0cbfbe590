#include "client/model/erasure/late_erasures.h"

#include <optional>

#include "client/snapshot/results.h"
#include "common/base/fault_point.h"
#include "common/base/status.h"

namespace paramo::model {

void LateErasures::Add(const StagedTable& table) {
  names_.push_back({table.source, table.target});
  staging_.push_back(table.staging);
}

absl::Status LateErasures::Publish(Publication publication) {
  const auto open = [&](size_t i) -> absl::StatusOr<std::optional<Table>> {
    const auto table = cluster_.OpenTable(staging_[i]);
    // The publication fails then, unless an earlier attempt has succeeded.
    if (table.status().code() == Code::kNotFound) return std::nullopt;
    PARAMO_RETURN_IF_ERROR(client::ToAbsl(table.status()));
    return *table;
  };
  return erased_.RepeatAfterErasures([&] {
    PARAMO_RETURN_IF_ERROR(erased_.Sweep(names_, open));
    FaultPoint("client.model.swept");
    publication.erasure_count = erased_.erasure_count();
    return model::Publish(cluster_, publication);
  });
}

}  // namespace paramo::model
