// Ensures that all workers of a job train on the same data.
#pragma once

#include <optional>
#include <string>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "paramo/cluster.h"
#include "paramo/job.h"
#include "worker/step/workload.h"

namespace paramo {

// Part of the fingerprint, unless the job has SplitRule::kOrder.
inline constexpr char kSplitByRowMark[] = ", split by row";
// Part of a classifier's fingerprint, unless ExampleFormat::has_first_layout.
inline constexpr char kSecondLayoutMark[] = ", layout 2";

// Returns the job file followed by a comment with a fingerprint of the data.
// The coordinator refuses a worker whose fingerprint differs from the job's.
// Errors: those of the data set.
absl::StatusOr<std::string> DefinitionWithFingerprint(const Workload& work);

// Returns the definition with which to create or open the job. An unfinished
// job with the same settings keeps the text of its job file, because the
// coordinator compares that text.
// Errors: those of the cluster and the data set.
absl::StatusOr<std::string> ChooseDefinition(Cluster& cluster,
                                             const Workload& work);

// Returns the end of a definition from the line break before its fingerprint.
// Other clients and release 0.1.0 store none.
absl::string_view FingerprintOf(absl::string_view definition);

// Whether the stored job has the settings of `job`; see HaveSameSettings.
bool HasSettings(const JobReport& report, const JobFile& job);

// Whether the job is stopped, and has the settings and the data of `work`.
// Errors: those of the data set.
absl::StatusOr<bool> IsStoppedWithWork(const JobReport& report,
                                       const Workload& work);

// Whether a stopped job with the same job file counts as unfinished. That
// depends on its data, which is known only after the model has been adopted.
enum class StoppedJob { kContinue, kReplace };

// Whether the job is stopped and has this job file, but other data or weights.
// Errors: those of the cluster and the data set.
absl::StatusOr<bool> HasStoppedJobOtherData(Cluster& cluster,
                                            const Workload& work);

// Warns if the job is stopped, and this start cannot continue the job.
// `has_other_data` is the result of HasStoppedJobOtherData.
void WarnIfStoppedJobIsReplaced(Cluster& cluster, const JobFile& job,
                                bool has_other_data);

// Returns nothing unless the stored job of that name is unfinished.
// Errors: those of the cluster.
absl::StatusOr<std::optional<JobReport>> FindUnfinishedJob(Cluster& cluster,
                                                           StoppedJob stopped,
                                                           const JobFile& job);

}  // namespace paramo
