#include "common/scoring/published_model.h"

#include <algorithm>
#include <functional>
#include <memory>
#include <numeric>
#include <span>
#include <utility>

#include "common/base/status.h"
#include "common/model/compute.h"
#include "common/model/joined_rows.h"
#include "common/model/schema_rows.h"
#include "common/model/scorer.h"
#include "common/scoring/pooled_inputs.h"

namespace paramo::scoring {
namespace {

// A request is scored in batches of about 1 MiB of rows, one lookup for each.
constexpr size_t kBatchFloats = size_t{1} << 18;

absl::StatusOr<std::vector<float>> ReadEntry(
    const RowLookup& lookup, const std::string& entry,
    const std::vector<uint64_t>& keys) {
  PARAMO_ASSIGN_OR_RETURN(auto rows, lookup({entry}, keys));
  return std::move(rows[0].values);
}

// A tensor is stored in rows of a size that does not depend on its shape.
absl::StatusOr<std::vector<float>> ReadDense(const RowLookup& lookup,
                                             const SparseTable& table) {
  PARAMO_ASSIGN_OR_RETURN(const auto row, ReadEntry(lookup, table.name, {0}));
  const size_t floats = table.keys.size() * table.dim;
  std::vector<uint64_t> keys((floats + row.size() - 1) / row.size());
  std::iota(keys.begin(), keys.end(), 0);
  PARAMO_ASSIGN_OR_RETURN(auto values, ReadEntry(lookup, table.name, keys));
  values.resize(floats);
  return values;
}

absl::Status CheckRowSize(const RowLookup& lookup, const SparseTable& table) {
  PARAMO_ASSIGN_OR_RETURN(const auto row, ReadEntry(lookup, table.name, {0}));
  if (row.size() == table.dim) return absl::OkStatus();
  return absl::FailedPreconditionError("the rows of table " + table.name +
                                       " do not match the model's schema");
}

// The first float of a Checkpoint's record is set while only the spare copy of
// the dense layers is complete.
absl::Status CheckLayersComplete(const RowLookup& lookup) {
  const auto record = ReadEntry(lookup, "checkpoint", {0});
  if (absl::IsNotFound(record.status())) return absl::OkStatus();
  if (!record.ok() || record->front() == 0) return record.status();
  return absl::FailedPreconditionError(
      "the dense layers may be partly written, because the job had been "
      "killed; "
      "let the job finish, and publish again");
}

std::vector<std::string> SparseEntries(const FeatureModelOptions& model) {
  std::vector<std::string> entries;
  for (const SparseTable& table : model.Tables()) {
    if (!table.dense) entries.push_back(table.name);
  }
  return entries;
}

// Returns `lookup`, which also counts its keys in `result`. Borrows both.
RowLookup CountKeys(const RowLookup& lookup, ScoredRequest& result) {
  return [&lookup, &result](const auto& entries, const auto& keys) {
    auto tables = lookup(entries, keys);
    if (!tables.ok()) return tables;
    for (const FoundRows& rows : *tables) {
      result.keys += rows.found.size();
      result.unknown_keys += std::ranges::count(rows.found, '\0');
    }
    return tables;
  };
}

// Returns a lookup of SparseEntries(`model`) in either layout.
RowLookup SplitLookup(RowLookup lookup, const FeatureModelOptions& model) {
  if (!model.is_joined) return lookup;
  return [stored = std::move(lookup), dim = model.dim](
             const auto& /*entries*/,
             const auto& keys) -> absl::StatusOr<std::vector<FoundRows>> {
    PARAMO_ASSIGN_OR_RETURN(const auto joined, stored({kJoinedTable}, keys));
    const std::string& found = joined[0].found;
    std::vector<FoundRows> rows = {{{}, found}, {{}, found}};
    SplitRows(joined[0].values, dim, rows[0].values, rows[1].values);
    for (size_t k = 0; k < keys.size(); ++k) {
      if (found[k] == 0) rows[0].values[k] = 0;
    }
    return rows;
  };
}

// Fetches a batch's weights and embeddings with one lookup. Relies on the order
// of ExampleScorer, which asks for the weights first.
class BatchRows {
 public:
  BatchRows(RowLookup lookup, const FeatureModelOptions& model)
      : lookup_(std::move(lookup)), entries_(SparseEntries(model)) {}

  absl::StatusOr<std::vector<float>> Fetch(size_t table,
                                           const std::vector<uint64_t>& keys) {
    if (table != kWeightTable) return std::move(rows_[1].values);
    PARAMO_ASSIGN_OR_RETURN(rows_, lookup_(entries_, keys));
    trained_zeros_.clear();
    for (size_t k = 0; k < keys.size(); ++k) {
      if (rows_[0].values[k] == 0 && rows_[0].found[k] != 0) {
        trained_zeros_.push_back(keys[k]);
      }
    }
    return std::move(rows_[0].values);
  }

  // The keys of the batch that have a row with the weight zero.
  const std::vector<uint64_t>& trained_zeros() const { return trained_zeros_; }

 private:
  const RowLookup lookup_;
  const std::vector<std::string> entries_;
  std::vector<FoundRows> rows_;
  std::vector<uint64_t> trained_zeros_;
};

}  // namespace

PublishedModel::PublishedModel(ModelSchema schema)
    : schema_(std::move(schema)), scaler_(schema_.format), counter_(schema_) {
  scaler_.Keep(schema_.statistics);
}

absl::StatusOr<PublishedModel> PublishedModel::Load(const RowLookup& lookup) {
  auto stored =
      schema_rows::ReadSchema(std::bind_front(ReadEntry, lookup, "schema"));
  if (absl::IsNotFound(stored.status())) stored.emplace();
  PARAMO_ASSIGN_OR_RETURN(std::optional<ModelSchema> schema, std::move(stored));
  if (!schema.has_value()) {
    return absl::FailedPreconditionError(
        "only the models logistic and deepfm of paramo-worker can be scored, "
        "and the version has no schema of such a model");
  }
  PARAMO_RETURN_IF_ERROR(CheckLayersComplete(lookup));
  PublishedModel model(*std::move(schema));
  for (const SparseTable& table : model.schema_.model.Tables()) {
    std::vector<float>& values = model.dense_.emplace_back();
    if (!table.dense) continue;
    PARAMO_ASSIGN_OR_RETURN(values, ReadDense(lookup, table));
  }
  for (const SparseTable& table : model.schema_.model.StoredTables()) {
    if (!table.dense) PARAMO_RETURN_IF_ERROR(CheckRowSize(lookup, table));
  }
  return model;
}

TrainedRows PublishedModel::MakeRows(RowLookup lookup) const {
  return MakeSplitRows(SplitLookup(std::move(lookup), schema_.model));
}

TrainedRows PublishedModel::MakeSplitRows(RowLookup lookup) const {
  // Shared by the two functions of the result.
  const auto batch =
      std::make_shared<BatchRows>(std::move(lookup), schema_.model);
  return {.fetch = std::bind_front(&BatchRows::Fetch, batch),
          .existing = [batch](const auto&) { return batch->trained_zeros(); },
          .constant = {dense_.begin(), dense_.end()}};
}

absl::StatusOr<ScoredRequest> PublishedModel::Score(
    const RequestExamples& examples, const RowLookup& lookup) const {
  const FeatureModelOptions& options = schema_.model;
  ScoredRequest result;
  const RowLookup counted = SplitLookup(CountKeys(lookup, result), options);
  SparseFeatures shared;
  scaler_.AppendScaled(examples.shared, shared);
  PARAMO_ASSIGN_OR_RETURN(
      const PooledInputs pooled,
      PooledInputs::Pool(shared, schema_, SparseEntries(options), counted));
  const auto model = MakeFeatureModel(options, Threads(), /*compute=*/nullptr);
  ExampleScorer scorer(
      *model,
      MakeSplitRows(std::bind_front(&PooledInputs::LookUp, &pooled, counted)),
      schema_.format, schema_.statistics.label);
  for (std::span<const ExampleFeatures> rest = examples.own; !rest.empty();) {
    Batch batch;
    for (size_t floats = 0; floats < kBatchFloats && !rest.empty();
         rest = rest.subspan(1)) {
      scaler_.AppendScaled(rest[0], batch.sparse);
      pooled.AppendTo(batch.sparse);
      floats += std::max(rest[0].size(), options.fields) * (options.dim + 1);
      ++batch.size;
    }
    PARAMO_ASSIGN_OR_RETURN(const auto outputs, scorer.Score(batch));
    for (const float output : outputs) {
      result.scores.push_back(ScoreOfOutput(output, schema_.format));
    }
  }
  result.columns = counter_.Count(examples);
  for (uint32_t field = 0; field < result.columns.size(); ++field) {
    result.columns[field].unseen =
        pooled.unseen(field) + scorer.unseen().unseen(field);
  }
  return result;
}

}  // namespace paramo::scoring
