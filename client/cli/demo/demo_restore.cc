#include "client/cli/demo/demo_restore.h"

#include <signal.h>

#include <cstring>
#include <filesystem>
#include <map>

#include "absl/strings/str_format.h"
#include "client/cli/commands/table_rows.h"
#include "common/base/status.h"
#include "common/clock/clock.h"
#include "paramo/snapshot.h"

namespace paramo::cli {
namespace {

constexpr char kSnapshot[] = "mid-training";
constexpr double kSnapshotAt = 0.3;  // as a share of the run

using Weights = std::map<std::string, std::string>;  // tensor -> its bytes

absl::StatusOr<std::unique_ptr<Cluster>> ClientOf(const LocalCluster& cluster) {
  ClusterFlags flags;
  flags.address = {cluster.address()};
  flags.tls = cluster.tls();
  return ConnectTo(flags);
}

absl::StatusOr<Weights> ReadWeights(const LocalCluster& cluster) {
  PARAMO_ASSIGN_OR_RETURN(const auto client, ClientOf(cluster));
  const auto tables = client->ListTables();
  PARAMO_RETURN_IF_ERROR(FromClient(tables.status()));
  Weights weights;
  for (const TableInfo& table : *tables) {
    if (table.spec.shape.empty()) continue;
    const auto tensor = client->OpenTensor(table.spec.name);
    PARAMO_RETURN_IF_ERROR(FromClient(tensor.status()));
    std::vector<float> values(tensor->size());
    PARAMO_RETURN_IF_ERROR(FromClient(tensor->Pull(values, {.codec = "f32"})));
    weights[table.spec.name].assign(reinterpret_cast<char*>(values.data()),
                                    values.size() * sizeof(float));
  }
  return weights;
}

// Returns the shard count of the cluster that it destroyed.
absl::StatusOr<uint32_t> SnapshotAndKill(const RestoreDemo& demo,
                                         const LocalClusterOptions& options,
                                         const std::string& store,
                                         RestoreResult& result) {
  PARAMO_ASSIGN_OR_RETURN(
      const auto cluster,
      LocalCluster::Start(options, demo.workplace, demo.interrupt));
  PARAMO_ASSIGN_OR_RETURN(const auto client, ClientOf(*cluster));
  DemoRun run(demo.job, demo.workplace, *cluster, demo.interrupt, demo.printer,
              demo.json);
  PARAMO_RETURN_IF_ERROR(run.TrainUntil(demo.job_file, kSnapshotAt));
  const auto created = CreateSnapshot(*client, kSnapshot, store);
  PARAMO_RETURN_IF_ERROR(FromClient(created.status()));
  result.snapshot_seconds = created->seconds;
  run.KillWorkers();
  for (pid_t pid : cluster->Pids()) ::kill(pid, SIGKILL);
  demo.printer.Note(absl::StrFormat(
      "took a snapshot (%s in %.2f s) of %d servers and %d shards, then killed "
      "every process",
      HumanBytes(created->bytes_written), created->seconds, options.servers,
      client->shard_count()));
  return client->shard_count();
}

absl::StatusOr<Weights> RestoreAndFinish(const RestoreDemo& demo,
                                         const LocalClusterOptions& options,
                                         const std::string& store,
                                         RestoreResult& result) {
  PARAMO_ASSIGN_OR_RETURN(
      const auto cluster,
      LocalCluster::Start(options, demo.workplace, demo.interrupt));
  PARAMO_ASSIGN_OR_RETURN(const auto client, ClientOf(*cluster));
  const SteadyClock clock;
  const absl::Duration start = clock.Now();
  const auto restored = RestoreSnapshot(*client, kSnapshot, store);
  PARAMO_RETURN_IF_ERROR(FromClient(restored.status()));
  result.restore_seconds = absl::ToDoubleSeconds(clock.Now() - start);
  if (!restored->jobs.contains(demo.job.name)) {
    return absl::FailedPreconditionError(
        "the job finished before the snapshot; increase --epochs");
  }
  result.clock = restored->jobs.at(demo.job.name);
  result.servers = options.servers;
  result.shards = client->shard_count();
  demo.printer.Note(absl::StrFormat(
      "restored it on %d servers and %d shards; training resumes at step %d",
      result.servers, result.shards, result.clock));
  DemoRun run(demo.job, demo.workplace, *cluster, demo.interrupt, demo.printer,
              demo.json);
  run.ResumeAt(result.clock);
  DemoResult finished;
  PARAMO_RETURN_IF_ERROR(run.Train(demo.job_file, finished));
  return ReadWeights(*cluster);
}

}  // namespace

absl::StatusOr<RestoreResult> RestoreDemo::Run(
    std::unique_ptr<LocalCluster> undisturbed,
    LocalClusterOptions options) const {
  PARAMO_ASSIGN_OR_RETURN(const Weights expected, ReadWeights(*undisturbed));
  const std::string dir = undisturbed->dir();
  const std::string store = dir + "/snapshots";
  undisturbed.reset();

  printer.Note("training again, on a cluster that will be destroyed");
  RestoreResult result;
  options.dir = workplace.directory() + "/destroyed";
  PARAMO_ASSIGN_OR_RETURN(const uint32_t shards,
                          SnapshotAndKill(*this, options, store, result));
  std::error_code ignored;  // the workplace is removed at exit in any case
  std::filesystem::remove_all(options.dir, ignored);

  options.dir = dir + "/restored";
  options.servers = options.servers == 2 ? 3 : 2;
  options.replicas = 0;
  options.shards = shards == 16 ? 32 : 16;
  PARAMO_ASSIGN_OR_RETURN(const Weights weights,
                          RestoreAndFinish(*this, options, store, result));
  result.identical = !expected.empty() && weights == expected;
  return result;
}

}  // namespace paramo::cli
