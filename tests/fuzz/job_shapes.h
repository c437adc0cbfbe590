// Valid job files, and ways to give any of their keys a value of any type.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "common/base/check.h"
#include "worker/job/job_file.h"

namespace paramo::fuzz {

// Values by path, such as "data.format". A value hides the paths below it.
using JobShape = std::map<std::string, std::string>;

inline constexpr const char* kYamlValues[] = {
    "", "~", "''", "word", "'a b'", "'*'", "none", "true", "0", "1", "-1", "3",
    "0.5", "1e999", ".nan", "65536", "9223372036854775807", "'1'", "[]", "[1]",
    "[0, 1]", "[a, a]", "[[a]]", "[~]", "[{a: 1}]", "{}", "{a: 1}", "{a: }",
    // Values that change which other keys exist.
    "idx", "csv", "parquet", "libsvm", "deepfm", "mlp", "link", "federated",
    "pipeline", "tensor", "gossip", "hybrid", "regression", "bf16", "sgd"};

// Returns the map at `prefix`, which is empty or ends with a dot.
inline std::string YamlOf(const JobShape& job, const std::string& prefix = "") {
  std::string text = "{";
  std::string last;
  for (auto entry = job.lower_bound(prefix);
       entry != job.end() && absl::StartsWith(entry->first, prefix); ++entry) {
    const size_t dot = entry->first.find('.', prefix.size());
    const std::string path = entry->first.substr(0, dot);
    if (path == last) continue;
    last = path;
    absl::StrAppend(
        &text, path.substr(prefix.size()), ": ",
        dot == std::string::npos ? entry->second : YamlOf(job, path + "."),
        " , ");
  }
  return text + "}";
}

// Together they have every map of the job file.
inline std::vector<JobShape> ValidJobs() {
  const std::string counts = "epochs=1 workers=2 data.global_batch=8 ";
  const std::string dense =
      "data.format=idx data.dir=d model.kind=mlp model.layers=[4,4,2] ";
  const std::string table =
      "data.file=f data.label=y data.categorical=[a] model.kind=deepfm ";
  const std::string federated =
      "strategy=federated federated.rounds=1 federated.sites=9 ";
  const std::string jobs[] = {
      counts + table + "data.format=csv early_stopping.patience=1",
      counts + table + "data.format=parquet strategy=hybrid tables.prefix=p",
      counts + "data.format=libsvm data.file=f model.kind=logistic " +
          "optimizer.clipping.norm=1 optimizer.schedule.kind=cosine " +
          "optimizer.schedule.period=9",
      counts + "data.format=debgraph data.file=f model.kind=link",
      counts + dense + "averaging.local_steps=2 tables.block=8",
      counts + dense + "strategy=pipeline pipeline.stages=2",
      counts + dense + "strategy=tensor tensor.parts=2",
      counts + dense + "strategy=gossip gossip.interval=2",
      federated + table + "data.format=tsv federated.server.rule=adam " +
          "federated.reducer=multi_krum federated.byzantine=1 local.epochs=1 " +
          "simulation.partition=dirichlet",
      federated + dense + "federated.secure.range=1 federated.privacy.clip=1 " +
          "federated.privacy.noise=1 federated.privacy.epsilon=1"};
  std::vector<JobShape> shapes;
  for (const std::string& job : jobs) {
    JobShape& shape = shapes.emplace_back();
    for (const absl::string_view setting : absl::StrSplit(
             "job=j optimizer.rule=sgd optimizer.lr=1 " + job, ' ')) {
      shape.insert(
          std::pair<std::string, std::string>(absl::StrSplit(setting, '=')));
    }
  }
  return shapes;
}

// Returns the paths that the maps of a valid `job` accept. The parser lists
// them when it meets an unknown key, so new keys are covered too.
inline std::vector<std::string> KnownPaths(const JobShape& job,
                                           const std::string& prefix = "") {
  JobShape probe = job;
  probe[prefix + "zzzzzzzz"] = std::to_string(1);
  const std::vector<std::string> halves = absl::StrSplit(
      ParseJobFile(YamlOf(probe), "f").status().message(), "known here: ");
  PARAMO_CHECK(halves.size() == 2);
  std::vector<std::string> paths;
  for (const absl::string_view key : absl::StrSplit(halves[1], ", ")) {
    const std::string below =
        paths.emplace_back(absl::StrCat(prefix, key)) + ".";
    const auto next = job.lower_bound(below);
    if (next == job.end() || !absl::StartsWith(next->first, below)) continue;
    for (const std::string& path : KnownPaths(job, below))
      paths.push_back(path);
  }
  return paths;
}

// Removes `path` and everything below it.
inline void ErasePath(const std::string& path, JobShape& job) {
  job.erase(path);
  job.erase(job.lower_bound(path + "."), job.lower_bound(path + "/"));
}

}  // namespace paramo::fuzz
