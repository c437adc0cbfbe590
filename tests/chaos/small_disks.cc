#include "tests/chaos/small_disks.h"

#include <algorithm>
#include <numeric>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "client/cli/commands/table_rows.h"
#include "common/base/status.h"
#include "paramo/v1/cluster.pb.h"
#include "tests/chaos/client_load.h"

namespace paramo::chaos {
namespace {

constexpr uint32_t kBallastDim = 256;
constexpr size_t kBallastBlockRows = 256;
// A server's capacity is 65 MiB, and copies may fill 43 MiB. This is 36 MiB.
constexpr int kBallastBlocksPerServer = 140;

using BallastVisit = absl::FunctionRef<absl::Status(
    const Table&, const std::vector<uint64_t>& keys,
    const std::vector<float>& rows)>;

absl::Status ForEachBallastBlock(ChaosCluster& cluster, int replicas,
                                 BallastVisit visit) {
  ConnectOptions options;
  options.addresses = cluster.address();
  auto client = Cluster::Connect(options);
  PARAMO_RETURN_IF_ERROR(cli::FromClient(client.status()));
  TableSpec spec = ChaosTable("chaos-ballast", "logged", ScalarRule("sgd"));
  spec.dim = kBallastDim;
  auto table = (*client)->CreateTable(spec);
  PARAMO_RETURN_IF_ERROR(cli::FromClient(table.status()));
  std::vector<uint64_t> keys(kBallastBlockRows);
  std::vector<float> rows(kBallastBlockRows * kBallastDim);
  const int blocks = kBallastBlocksPerServer * cluster.servers() / replicas;
  for (int block = 0; block < blocks; ++block) {
    std::iota(keys.begin(), keys.end(), block * kBallastBlockRows);
    std::iota(rows.begin(), rows.end(), static_cast<float>(block));
    PARAMO_RETURN_IF_ERROR(visit(*table, keys, rows));
  }
  return absl::OkStatus();
}

// Sizes reach the coordinator up to 2 s late, and the ballast is written in
// less. Its warning of a server's loss stops changing once it has them.
absl::Status AwaitBallastReports(ChaosCluster& cluster) {
  const absl::Time deadline = absl::Now() + absl::Minutes(2);
  uint64_t shown = 0;
  for (absl::Time since = absl::Now(); absl::Now() < deadline;
       absl::SleepFor(absl::Milliseconds(100))) {
    const auto state = cluster.FetchState();
    if (state == nullptr) continue;
    uint64_t lacking = 0;
    for (const v1::Server& server : state->servers()) {
      lacking += server.room().loss_lacking_bytes();
    }
    if (lacking != shown || lacking == 0) since = absl::Now();
    shown = lacking;
    if (absl::Now() - since > absl::Seconds(2)) return absl::OkStatus();
  }
  return absl::DeadlineExceededError(
      "the coordinator warns of no lack of room");
}

}  // namespace

absl::Status AddBallast(ChaosCluster& cluster, int replicas) {
  PARAMO_RETURN_IF_ERROR(ForEachBallastBlock(
      cluster, replicas, [](const Table& table, auto& keys, auto& rows) {
        return cli::FromClient(table.Assign(keys, rows).status());
      }));
  return AwaitBallastReports(cluster);
}

absl::Status CheckSmallDisks(ChaosCluster& cluster, int replicas) {
  PARAMO_RETURN_IF_ERROR(ForEachBallastBlock(
      cluster, replicas, [](const Table& table, auto& keys, auto& rows) {
        std::vector<float> pulled(rows.size());
        PARAMO_RETURN_IF_ERROR(cli::FromClient(table.Pull(keys, pulled)));
        if (pulled == rows) return absl::OkStatus();
        return absl::DataLossError(
            absl::StrCat("the ballast differs after key ", keys[0]));
      }));
  for (int node = -1; node >= -cluster.coordinators(); --node) {
    if (absl::StrContains(cluster.ReadLog(node, 0), "fit on no server")) {
      return absl::OkStatus();
    }
  }
  return absl::FailedPreconditionError("no copy was refused for lack of room");
}

}  // namespace paramo::chaos
