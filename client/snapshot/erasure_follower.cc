#include "client/snapshot/erasure_follower.h"

#include <optional>
#include <utility>

#include "client/snapshot/erased_rows.h"
#include "client/snapshot/results.h"
#include "common/base/status.h"
#include "common/snapshot/repository.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo::client {
namespace {

class StoreFollower final : public ErasureFollower {
 public:
  StoreFollower(Cluster& cluster, std::unique_ptr<BlobStore> store,
                const v1::Manifest& manifest, const FinalNames& tables)
      : cluster_(cluster),
        store_(std::move(store)),
        erased_(cluster, *store_, manifest, tables, /*accepts_gaps=*/true) {
    for (TableAliases& names : erased_.ListAliases(manifest)) {
      if (names.empty() || !tables.contains(names.front())) continue;
      tables_.push_back(std::move(names));
    }
  }

  Result<std::vector<std::string>> Sweep() override {
    const auto open = [&](size_t i) -> absl::StatusOr<std::optional<Table>> {
      const auto table = cluster_.OpenTable(tables_[i].back());
      PARAMO_RETURN_IF_ERROR(ToAbsl(table.status()));
      return *table;
    };
    const absl::Status swept = erased_.Sweep(tables_, open);
    if (!swept.ok()) return SnapshotStatus("restore", swept);
    return erased_.warnings();
  }

 private:
  Cluster& cluster_;
  const std::unique_ptr<BlobStore> store_;
  ErasedRows erased_;
  std::vector<TableAliases> tables_;
};

}  // namespace

Result<std::unique_ptr<ErasureFollower>> ErasureFollower::Open(
    Cluster& cluster, const std::string& snapshot, const std::string& url,
    const FinalNames& tables) {
  auto store = OpenBlobStore(url);
  if (!store.ok()) return SnapshotStatus("restore", store.status());
  const auto manifest = SnapshotRepository(**store).Load(snapshot);
  if (!manifest.ok()) return SnapshotStatus("restore", manifest.status());
  return std::unique_ptr<ErasureFollower>(std::make_unique<StoreFollower>(
      cluster, *std::move(store), *manifest, tables));
}

}  // namespace paramo::client
