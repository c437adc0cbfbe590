#include "worker/step/stored/released_job.h"

#include <algorithm>
#include <string>

#include "absl/strings/match.h"
#include "common/base/status.h"
#include "common/rules/rule_table.h"
#include "worker/job/step_scale.h"
#include "worker/step/client_status.h"
#include "worker/step/stored/survey_table.h"
#include "worker/step/uses/released_uses.h"

namespace paramo {
namespace {

// A job up to release 0.3.0 holds rows out by their order, and one up to
// release 0.2.0 also has another default order of the training data.
void KeepSplitAndOrder(absl::string_view fingerprint, JobFile& job) {
  if (absl::StrContains(fingerprint, kSplitByRowMark)) return;
  ExampleFormat& format = job.example_format;
  format.split = SplitRule::kOrder;
  format.split_id.clear();
  format.reading_version = 1;
  const bool names_order = absl::StrContains(fingerprint, " in ");
  if (job.partition == Partition::kBlocks && !names_order) {
    job.partition = format.csv() ? Partition::kWindowed : Partition::kRandom;
  }
}

// A job up to release 0.10.0 has another layout of its data. If it has not
// trained yet, its workers and its survey follow the defaults of its release.
void KeepFirstLayout(absl::string_view fingerprint, JobFile& job) {
  if (absl::StrContains(fingerprint, kSecondLayoutMark)) return;
  ExampleFormat& format = job.example_format;
  format.has_first_layout = true;
  if (format.earlier != nullptr) return;
  format.reading_version = std::min(format.reading_version, 2);
  if (!format.stated.scaling) format.scaling = Scaling::kNone;
}

float ValueOf(const RuleParam& param, const UpdateRule& rule) {
  const auto found = rule.params.find(param.name);
  return static_cast<float>(found != rule.params.end() ? found->second
                                                       : param.default_value);
}

bool HaveSameFtrlSettings(const UpdateRule& first, const UpdateRule& second) {
  return std::ranges::all_of(
      FindRule("ftrl")->params, [&](const RuleParam& param) {
        return ValueOf(param, first) == ValueOf(param, second);
      });
}

// Version 1 gave the tensors of a dense model the settings of ftrl as the job
// file has them, whereas JobFile::TableRule converts those settings.
absl::Status KeepScaleOfTensors(Cluster& cluster, JobFile& job) {
  const Result<Table> table = cluster.OpenTable(job.table_prefix + ".w0");
  if (table.status().code() == Code::kNotFound) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  const UpdateRule& stored = table->info().spec.rule;
  if (stored.name == job.rule &&
      HaveSameFtrlSettings(stored, {job.rule, job.rule_params}) &&
      !HaveSameFtrlSettings(stored, job.TableRule())) {
    AdoptGradientScale(/*trained=*/1, job);
  }
  return absl::OkStatus();
}

}  // namespace

absl::Status AdoptReleasedSettings(Cluster& cluster, StoppedJob stopped,
                                   JobFile& job) {
  if (job.dense()) {
    return job.rule == "ftrl" ? KeepScaleOfTensors(cluster, job)
                              : absl::OkStatus();
  }
  PARAMO_ASSIGN_OR_RETURN(const auto report,
                          FindUnfinishedJob(cluster, stopped, job));
  if (!report.has_value() || !HasSettings(*report, job)) {
    return absl::OkStatus();
  }
  const std::string& definition = report->spec.definition;
  if (job.classifier()) {
    KeepSplitAndOrder(FingerprintOf(definition), job);
    KeepFirstLayout(FingerprintOf(definition), job);
    return absl::OkStatus();
  }
  PARAMO_ASSIGN_OR_RETURN(const JobFile stored,
                          ParseStoredJobFile(definition, job.job));
  if (stored.ftrl_takes_means) AdoptGradientScale(/*trained=*/1, job);
  return absl::OkStatus();
}

absl::Status ConvertReleasedJob(Cluster& cluster, const Workload& work) {
  const JobFile& job = work.job;
  if (!job.classifier()) return absl::OkStatus();
  // A survey is only a cache, so the workers survey their shares again.
  if (work.shares != nullptr) {
    PARAMO_RETURN_IF_ERROR(DropReleasedSurveyTable(cluster, job.job));
  }
  return FinishReleasedCommit(cluster, job);
}

}  // namespace paramo
