#include "worker/step/stored/row_layout.h"

#include <span>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "common/model/joined_rows.h"
#include "common/rules/rule_table.h"
#include "worker/step/client_status.h"

namespace paramo {
namespace {

// In one row, a row-wise rule or a bound on the norm would scale the embedding
// by the weight's larger gradient, and 16 bits would round the weight.
bool PrefersOneRow(const JobFile& job) {
  return job.continues() && job.kind().has_embeddings &&
         job.feature_model.dim < kDimMax && job.table_storage == "f32" &&
         job.clipping.norm == 0 && !FindRule(job.rule)->IsRowwise();
}

bool CanJoin(const ModelState& state, const JobFile& job) {
  return state.tables[kWeightTable].keys ==
             state.tables[kEmbeddingTable].keys &&
         !FindRule(job.rule)->IsRowwise();
}

// Each slot of a row has the shape of the row's values.
void JoinModelState(ModelState& state) {
  TableState& rows = state.tables[kWeightTable];
  TableState& embeddings = state.tables[kEmbeddingTable];
  for (const auto array : {&TableState::values, &TableState::slots}) {
    const std::vector<float> vectors = std::move(embeddings.*array);
    std::vector<float> joined((rows.*array).size() + vectors.size());
    JoinRows(rows.*array, vectors, std::span(joined));
    rows.*array = std::move(joined);
  }
  state.tables.erase(state.tables.begin() + kEmbeddingTable);
}

}  // namespace

absl::StatusOr<Table> OpenWeightTable(Cluster& cluster,
                                      const std::string& prefix) {
  Result<Table> table = cluster.OpenTable(prefix + ".weight");
  if (table.status().code() == Code::kNotFound) {
    Result<Table> joined =
        cluster.OpenTable(absl::StrCat(prefix, ".", kJoinedTable));
    if (joined.status().code() != Code::kNotFound) table = std::move(joined);
  }
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  return *std::move(table);
}

absl::StatusOr<std::optional<bool>> FindStoredLayout(Cluster& cluster,
                                                     const JobFile& job) {
  const std::pair<const char*, bool> layouts[] = {
      {"weight", false}, {"embedding", false}, {kJoinedTable, true}};
  for (const auto& [name, is_joined] : layouts) {
    const Status opened =
        cluster.OpenTable(absl::StrCat(job.table_prefix, ".", name)).status();
    if (opened.code() == Code::kNotFound) continue;
    PARAMO_RETURN_IF_ERROR(FromClient(opened));
    return is_joined;
  }
  return std::nullopt;
}

absl::Status ChooseLayout(std::optional<bool> stored, ModelState* file,
                          JobFile& job) {
  if (!job.kind().has_embeddings) return absl::OkStatus();
  const bool can_join = file == nullptr || CanJoin(*file, job);
  const bool was_split =
      file != nullptr && !(file->schema && file->schema->model.is_joined);
  const bool is_joined =
      stored.value_or(PrefersOneRow(job) && can_join && !was_split);
  if (is_joined && !can_join) {
    return absl::FailedPreconditionError(absl::StrCat(
        "--load-weights: model ", job.table_prefix,
        " has one row for each key, which needs a rule that is not row-wise, "
        "and a file whose weights and embeddings have the same keys"));
  }
  job.feature_model.is_joined = is_joined;
  if (is_joined && file != nullptr) JoinModelState(*file);
  return absl::OkStatus();
}

void SplitModelState(const FeatureModelOptions& model, ModelState& state) {
  if (!model.is_joined) return;
  TableState& rows = state.tables[kWeightTable];
  TableState embeddings = {rows.keys, {}, {}, rows.steps, rows.last_uses};
  for (const auto array : {&TableState::values, &TableState::slots}) {
    const std::vector<float> joined = std::exchange(rows.*array, {});
    SplitRows(joined, model.dim, rows.*array, embeddings.*array);
  }
  state.tables.insert(state.tables.begin() + kEmbeddingTable,
                      std::move(embeddings));
}

}  // namespace paramo
