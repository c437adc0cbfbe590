// The schema of a job's model, and its place in the cluster: the table
// PREFIX.schema (docs/formats/model.md). Snapshots include it like any table.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "common/model/model_schema.h"
#include "paramo/cluster.h"
#include "worker/job/job_file.h"
#include "worker/step/workload.h"

namespace paramo {

// The part that the job file determines.
ModelSchema SchemaOf(const JobFile& job);
// With what the data determines. `unseen` is from an Evaluation.
ModelSchema SchemaOf(const Workload& work, std::vector<float> unseen = {});

// Returns nothing if the model has no schema.
// Errors: FAILED_PRECONDITION if the model's manifest lists a schema that is
//         gone; those of the cluster and of DecodeSchema.
absl::StatusOr<std::optional<ModelSchema>> FetchSchema(
    Cluster& cluster, const std::string& prefix);

// Sets the key function of a model without a schema.
// Errors: INVALID_ARGUMENT if no such model can have `format`.
absl::Status AssumeEarlierRelease(ExampleFormat& format);

// Whether the model has rows. Only then does its schema bind a job: it may be
// left from a job that failed at its start, or from tables that were dropped.
// Errors: those of the cluster.
absl::StatusOr<bool> IsTrained(Cluster& cluster, const JobFile& job);

// Stores SchemaOf(work). Errors: those of the cluster.
absl::Status StoreSchema(Cluster& cluster, const Workload& work);

// Gives a model of release 0.2.0 or earlier the schema of `job` and its data.
// Errors: FAILED_PRECONDITION for any other model; those of OpenWorkload.
absl::Status RecordSchema(Cluster& cluster, JobFile job);

// Sets ModelSchema::unseen of the stored schema. Errors: those of the cluster.
absl::Status PublishUnseen(Cluster& cluster, const std::string& prefix,
                           const std::vector<float>& shares);

}  // namespace paramo
