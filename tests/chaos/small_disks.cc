#include "tests/chaos/small_disks.h"

#include <algorithm>
#include <numeric>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "client/cli/commands/table_rows.h"
#include "common/base/status.h"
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

}  // namespace

absl::Status AddBallast(ChaosCluster& cluster, int replicas) {
  return ForEachBallastBlock(
      cluster, replicas, [](const Table& table, auto& keys, auto& rows) {
        return cli::FromClient(table.Assign(keys, rows).status());
      });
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
