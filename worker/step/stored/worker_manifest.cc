#include "worker/step/stored/worker_manifest.h"

#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "client/model/manifest_writer.h"
#include "common/base/status.h"
#include "paramo/records.h"
#include "worker/step/client_status.h"

namespace paramo {
namespace {

ModelEntry EntryOf(const std::string& name, const TableSpec& spec,
                   bool is_parameter) {
  ModelEntry entry;
  entry.name = name;
  entry.kind = is_parameter ? "parameter" : "buffer";
  entry.dtype = "float32";
  entry.table = spec.name;
  if (spec.shape.empty()) {
    entry.placement = "table";
    entry.shape.emplace() = {std::nullopt, spec.dim};
  } else {
    entry.placement = "servers";
    entry.shape.emplace(spec.shape.begin(), spec.shape.end());
  }
  return entry;
}

}  // namespace

absl::StatusOr<std::string> MakeWorkerManifest(Cluster& cluster,
                                               const JobFile& job) {
  std::vector<std::string> names;
  for (const SparseTable& table : job.feature_model.StoredTables()) {
    names.push_back(table.name);
  }
  const size_t parameters = names.size();
  names.insert(names.end(), {"schema", "checkpoint"});
  model::Manifest manifest;
  manifest.origin = job.table_prefix;
  manifest.dense = "servers";
  manifest.worker_job = job.job;
  for (size_t i = 0; i < names.size(); ++i) {
    const auto table = cluster.OpenTable(job.SpecOf(names[i], i).name);
    if (i >= parameters && table.status().code() == Code::kNotFound) continue;
    PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
    manifest.entries.push_back(
        EntryOf(names[i], table->info().spec, /*is_parameter=*/i < parameters));
  }
  return model::FormatManifest(manifest);
}

absl::Status CheckIsWorkerManifest(const JobFile& job,
                                   const std::string& text) {
  const auto manifest = model::ParseManifest(text);
  if (!manifest.ok()) {
    return Annotate(manifest.status(), "model " + job.table_prefix);
  }
  if (!manifest->worker_job.empty()) return absl::OkStatus();
  return absl::FailedPreconditionError(
      absl::StrCat("model ", job.table_prefix,
                   " belongs to another program; set another tables.prefix"));
}

std::optional<model::Manifest> FetchWorkerManifest(Cluster& cluster,
                                                   const std::string& prefix) {
  const auto found = Records(cluster, prefix + ".model").Get({"manifest"});
  if (!found.ok() || !found->contains("manifest")) return std::nullopt;
  auto manifest = model::ParseManifest(found->at("manifest").value);
  if (!manifest.ok() || manifest->worker_job.empty()) return std::nullopt;
  return *std::move(manifest);
}

}  // namespace paramo
