#include "worker/step/stored/schema_table.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/codec/byte_floats.h"
#include "common/model/schema_rows.h"
#include "worker/job/step_scale.h"
#include "worker/step/client_status.h"
#include "worker/step/cluster_tables.h"
#include "worker/step/stored/row_layout.h"
#include "worker/step/stored/table_rows.h"
#include "worker/step/stored/worker_manifest.h"

namespace paramo {
namespace {

constexpr char kSchemaSuffix[] = ".schema";
constexpr uint32_t kSchemaDim = schema_rows::kDim;

using enum schema_rows::Area;
using schema_rows::AreaKeys;

schema_rows::Reader SchemaReaderOf(const Table& table) {
  return [table](const auto& keys) -> absl::StatusOr<std::vector<float>> {
    std::vector<float> values(keys.size() * kSchemaDim);
    PARAMO_RETURN_IF_ERROR(FromClient(table.Pull(keys, values)));
    return values;
  };
}

absl::Status WriteArea(const Table& table, uint64_t area,
                       std::vector<float> values) {
  const std::vector<uint64_t> keys = AreaKeys(area, values.size());
  values.resize(keys.size() * kSchemaDim);
  return FromClient(table.Assign(keys, values).status());
}

// The workers of a job all write the same text, so they may do so at once.
absl::Status WriteText(const Table& table, absl::string_view text) {
  const schema_rows::Reader read = SchemaReaderOf(table);
  PARAMO_ASSIGN_OR_RETURN(const auto header,
                          schema_rows::ReadArea(read, kHeaderArea, 2));
  PARAMO_ASSIGN_OR_RETURN(const auto stored, schema_rows::ReadText(read));
  if (stored == text) return absl::OkStatus();
  std::vector<float> floats(FloatsForBytes(text.size()));
  PackBytes({text.data(), text.size()}, floats);
  const uint64_t area =
      static_cast<uint64_t>(header[0]) == kFirstText ? kSecondText : kFirstText;
  const size_t rows = AreaKeys(area, floats.size()).size();
  PARAMO_RETURN_IF_ERROR(WriteArea(table, area, std::move(floats)));
  return WriteArea(table, kHeaderArea,
                   {static_cast<float>(area), static_cast<float>(rows)});
}

// The profiles have an area of their own, and stay out of the text.
absl::Status WriteSchema(const Table& table, ModelSchema schema) {
  PARAMO_RETURN_IF_ERROR(
      WriteArea(table, kProfileArea, schema_rows::PackProfiles(schema)));
  schema.statistics.columns.clear();
  return WriteText(table, EncodeSchema(schema));
}

absl::StatusOr<std::optional<Table>> FindTable(Cluster& cluster,
                                               const std::string& name) {
  Result<Table> table = cluster.OpenTable(name);
  if (table.status().code() == Code::kNotFound) return std::nullopt;
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  return *std::move(table);
}

absl::StatusOr<std::optional<ModelSchema>> FindSchema(
    Cluster& cluster, const std::string& prefix) {
  PARAMO_ASSIGN_OR_RETURN(const auto table,
                          FindTable(cluster, prefix + kSchemaSuffix));
  if (!table.has_value() || table->dim() != kSchemaDim) return std::nullopt;
  auto schema = schema_rows::ReadSchema(SchemaReaderOf(*table));
  if (!schema.ok()) return Annotate(schema.status(), "table " + table->name());
  return schema;
}

bool ManifestListsSchema(Cluster& cluster, const std::string& prefix) {
  const auto manifest = FetchWorkerManifest(cluster, prefix);
  return manifest.has_value() &&
         std::ranges::contains(manifest->entries, "schema", &ModelEntry::name);
}

}  // namespace

absl::StatusOr<bool> IsTrained(Cluster& cluster, const JobFile& job) {
  const auto weights = OpenWeightTable(cluster, job.table_prefix);
  if (absl::IsNotFound(weights.status())) return false;
  PARAMO_RETURN_IF_ERROR(weights.status());
  RowBatch batch;
  const Result<bool> found = weights->Scan({.batch_rows = 1}).Next(batch);
  PARAMO_RETURN_IF_ERROR(FromClient(found.status()));
  return *found;
}

absl::Status StoreSchema(Cluster& cluster, const Workload& work) {
  TableSpec spec;
  spec.name = work.job.table_prefix + kSchemaSuffix;
  spec.dim = kSchemaDim;
  const Result<Table> table = CreateMetadataTable(cluster, work.job, spec);
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  return Annotate(WriteSchema(*table, SchemaOf(work)),
                  "storing the model's schema in table " + spec.name);
}

ModelSchema SchemaOf(const JobFile& job) {
  ModelSchema schema = {job.example_format, job.feature_model};
  schema.job_version = job.ftrl_takes_means ? 1 : kJobFileVersion;
  if (job.strategy == Strategy::kFederated) {
    schema.buckets = job.federated.buckets;
  }
  return schema;
}

ModelSchema SchemaOf(const Workload& work, std::vector<float> unseen) {
  ModelSchema schema = SchemaOf(work.job);
  schema.format.split = work.split;
  schema.positive_label = work.labels.positive;
  schema.negative_label = work.labels.negative;
  schema.statistics = work.scaler->ComputeStatistics();
  schema.unseen = std::move(unseen);
  return schema;
}

absl::StatusOr<std::optional<ModelSchema>> FetchSchema(
    Cluster& cluster, const std::string& prefix) {
  PARAMO_ASSIGN_OR_RETURN(auto schema, FindSchema(cluster, prefix));
  // Otherwise the model would be read with version 1 of the key function.
  if (!schema.has_value() && ManifestListsSchema(cluster, prefix)) {
    return absl::FailedPreconditionError(absl::StrCat(
        "model ", prefix, " has lost its schema, the table ", prefix,
        kSchemaSuffix,
        "; restore that table from a snapshot, or the model with `paramo model "
        "resume`"));
  }
  return schema;
}

absl::Status AssumeEarlierRelease(ExampleFormat& format) {
  format.key_version = 1;
  if (!format.regression && format.multi_valued.empty())
    return absl::OkStatus();
  return absl::InvalidArgumentError(
      "the model has no schema, so it has neither model.task regression nor "
      "data.multi_valued; give the job file that trained it");
}

absl::Status RecordSchema(Cluster& cluster, JobFile job) {
  PARAMO_ASSIGN_OR_RETURN(const bool trained, IsTrained(cluster, job));
  PARAMO_ASSIGN_OR_RETURN(const auto stored,
                          FindSchema(cluster, job.table_prefix));
  // A recorded schema has key version 1, and may be corrected.
  if (!job.classifier() || !trained ||
      (stored && stored->format.key_version > 1)) {
    return absl::FailedPreconditionError(absl::StrCat(
        "--record-schema: ", job.table_prefix,
        " is not a logistic or deepfm model of release 0.2.0 or earlier"));
  }
  PARAMO_RETURN_IF_ERROR(AssumeEarlierRelease(job.example_format));
  job.example_format.has_first_layout = true;
  AdoptGradientScale(/*trained=*/1, job);
  PARAMO_RETURN_IF_ERROR(
      ClusterTables().Open(cluster, job, job.feature_model.Tables()));
  PARAMO_ASSIGN_OR_RETURN(const Workload work, OpenWorkload(std::move(job)));
  PARAMO_RETURN_IF_ERROR(StoreSchema(cluster, work));
  LogInfo("recorded the schema of model %s", work.job.table_prefix);
  return absl::OkStatus();
}

absl::Status PublishUnseen(Cluster& cluster, const std::string& prefix,
                           const std::vector<float>& shares) {
  PARAMO_ASSIGN_OR_RETURN(const auto table,
                          FindTable(cluster, prefix + kSchemaSuffix));
  if (!table.has_value()) return absl::OkStatus();
  std::vector<float> values = shares;
  for (float& share : values) share += 1;
  return WriteArea(*table, kUnseenArea, std::move(values));
}

}  // namespace paramo
