// The schema of a job's model, and its place in the cluster: the table
// PREFIX.schema (docs/formats/model.md). Snapshots include it like any table.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "worker/job/job_file.h"
#include "worker/model/model_schema.h"
#include "worker/step/workload.h"

namespace paramo {

// The part that the job file determines.
ModelSchema SchemaOf(const JobFile& job);
// With what the data determines. `unseen` is from an Evaluation.
ModelSchema SchemaOf(const Workload& work, std::vector<float> unseen = {});

// Returns nothing if the model has no schema.
// Errors: those of the cluster and of DecodeSchema.
absl::StatusOr<std::optional<ModelSchema>> FetchSchema(
    Cluster& cluster, const std::string& prefix);

// Sets the key function of a model without a schema.
// Errors: INVALID_ARGUMENT if no such model can have `format`.
absl::Status AssumeEarlierRelease(ExampleFormat& format);

// If the job continues a trained model, gives `job` that model's key function.
// Call it before reading the data. Does nothing unless job.classifier().
// Errors: those of FetchSchema, CheckSameModel and AssumeEarlierRelease.
absl::Status AdoptKeyFunction(Cluster& cluster, JobFile& job);

// Stores the schema. If the job continues a trained model, work.scaler first
// takes over that model's statistics. Every worker calls it between observing
// the data and training. Does nothing unless the job is a classifier. A trained
// model without a schema gets none.
// Errors: as for AdoptKeyFunction.
absl::Status PublishSchema(Cluster& cluster, const Workload& work);

// Gives a model of an earlier release the schema of `job` and its data.
// Errors: FAILED_PRECONDITION for any other model; those of OpenWorkload.
absl::Status RecordSchema(Cluster& cluster, JobFile job);

// Sets ModelSchema::unseen of the stored schema. Errors: those of the cluster.
absl::Status PublishUnseen(Cluster& cluster, const std::string& prefix,
                           const std::vector<float>& shares);

}  // namespace paramo
