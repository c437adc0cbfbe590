#include "worker/step/stored/start_bias.h"

#include <cmath>

#include "common/base/status.h"
#include "worker/model/reference_rule.h"
#include "worker/step/stored/schema_table.h"
#include "worker/step/stored/table_rows.h"

namespace paramo {

std::optional<TableState> MakeStartBias(const Workload& work) {
  const JobFile& job = work.job;
  const ExampleFormat& format = job.example_format;
  const double share = work.train_labels.mean;
  if (!job.continues() || format.earlier != nullptr || format.regression ||
      !(share > 0 && share < 1)) {
    return std::nullopt;
  }
  TableState bias;
  bias.keys = {0};
  bias.values = {static_cast<float>(std::log(share / (1 - share)))};
  bias.slots = ReferenceRule(job.rule, job.rule_params, /*rows=*/0, /*dim=*/1)
                   .InitialSlots(bias.values);
  return bias;
}

// All workers write the same row, and none trains before all have done so.
absl::Status StoreStartBias(Cluster& cluster, const Workload& work) {
  const std::optional<TableState> bias = MakeStartBias(work);
  if (!bias.has_value()) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(const bool is_trained, IsTrained(cluster, work.job));
  if (is_trained) return absl::OkStatus();
  return ReplaceTableRows(cluster, work.job.SpecOf("bias", kBiasTable).name,
                          *bias);
}

}  // namespace paramo
