// The steps of an erasure. docs/internals/erasure.md explains their order.
#include "paramo/erasure.h"

#include <algorithm>
#include <map>
#include <utility>

#include "absl/functional/function_ref.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/time/clock.h"
#include "client/core/core.h"
#include "client/model/erasure/cluster_purge.h"
#include "client/model/erasure/log_writer.h"
#include "client/model/erasure/scope.h"
#include "client/model/erasure/store_updates.h"
#include "client/snapshot/results.h"
#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/sort_by_key.h"
#include "common/base/status.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::model {
namespace {

// The values of one request, which keeps other requests of a shard waiting.
constexpr size_t kErasedFloatsPerCall = size_t{1} << 19;
constexpr size_t kErasedKeysPerCallMax = 16'384;

using OnKeys = absl::FunctionRef<absl::Status(std::span<const uint64_t>)>;

absl::Status ForEachBatch(const Table& table, std::span<const uint64_t> keys,
                          OnKeys call) {
  const size_t step = std::clamp<size_t>(kErasedFloatsPerCall / table.dim(), 1,
                                         kErasedKeysPerCallMax);
  for (size_t at = 0; at < keys.size(); at += step) {
    PARAMO_RETURN_IF_ERROR(
        call(keys.subspan(at, std::min(step, keys.size() - at))));
  }
  return absl::OkStatus();
}

// Returns those of `keys` that one of the tables has, in ascending order.
absl::StatusOr<std::vector<uint64_t>> FindStoredKeys(
    const std::vector<Table>& tables, std::span<const uint64_t> keys) {
  std::vector<uint64_t> stored;
  for (const Table& table : tables) {
    PARAMO_RETURN_IF_ERROR(ForEachBatch(table, keys, [&](auto batch) {
      const auto rows = table.Read(batch);
      for (size_t i = 0; rows.ok() && i < batch.size(); ++i) {
        if (rows->counters[i].count > 0) stored.push_back(batch[i]);
      }
      return client::ToAbsl(rows.status());
    }));
  }
  SortDistinct(stored);
  return stored;
}

std::string DescribeUnlistedStores(const std::vector<std::string>& reached) {
  return absl::StrCat(
      "the rows are deleted, but a store may lack the erasure, because the "
      "cluster has lost track of its stores, as after `cluster recover`, an "
      "upgrade or 512 stores. The erasure has reached ",
      reached.empty() ? "none" : Printable(absl::StrJoin(reached, ", "), 4096),
      ". Repeat it with --store URL for each other store of any table, and "
      "with --no-other-stores or no_other_stores=True");
}

constexpr char kStoreRemedies[] =
    "The rows are deleted. Mount or repair each such store, and repeat the "
    "erasure; add --store URL if only this host can write to it. If a store is "
    "gone for good, or is not this cluster's to change, add --forget-store URL "
    "or forget_stores=. A folder's URL covers the missing stores in it";

class Eraser {
 public:
  Eraser(Cluster& cluster, const ErasureRequest& request,
         const EraseOptions& options)
      : cluster_(cluster), request_(request), options_(options) {}

  absl::StatusOr<ErasureResult> Run() {
    PARAMO_ASSIGN_OR_RETURN(scope_, FindErasureScope(cluster_, request_));
    PARAMO_RETURN_IF_ERROR(Annotate(Prepare(), "nothing was erased"));
    PARAMO_RETURN_IF_ERROR(DeleteRows());
    PARAMO_RETURN_IF_ERROR(
        stores_.Start(logs_.ListToShare(scope_.logs), scope_));
    FaultPoint("client.erase.shared");
    PARAMO_RETURN_IF_ERROR(Annotate(
        Purge(), "the rows are deleted, but files may still hold them"));
    PARAMO_RETURN_IF_ERROR(AwaitStores());
    PARAMO_RETURN_IF_ERROR(CheckStillErased());
    if (!failures_.empty()) {
      return absl::AbortedError(absl::StrJoin(failures_, "\n"));
    }
    if (scope_.tables.empty() && !scope_.keys.empty() &&
        result_.stores.empty()) {
      return absl::NotFoundError(absl::StrCat(
          "neither the cluster nor a snapshot in its stores has a table named ",
          request_.table, "; check the name, or add --store URL"));
    }
    WarnOfOtherTables();
    for (const Table& table : scope_.tables)
      result_.tables.push_back(table.name());
    result_.former_tables.assign_range(scope_.former_tables);
    result_.keys = scope_.keys.size();
    return std::move(result_);
  }

 private:
  absl::Status Prepare() {
    PARAMO_RETURN_IF_ERROR(stores_.FindOwnTargets(scope_));
    PARAMO_RETURN_IF_ERROR(logs_.Start());
    if (scope_.keys.empty()) return absl::OkStatus();
    PARAMO_ASSIGN_OR_RETURN(const auto stored,
                            FindStoredKeys(scope_.tables, scope_.keys));
    result_.found = stored.size();
    PARAMO_RETURN_IF_ERROR(ReviewKeysWithoutRows(stored));
    return logs_.Announce(scope_.logs, scope_.keys);
  }

  // A key that may be a mistake needs a row, or an earlier erasure.
  absl::Status ReviewKeysWithoutRows(const std::vector<uint64_t>& stored) {
    auto doubtful = scope_.may_be_raw_ids ? scope_.keys : scope_.rounded_keys;
    std::erase_if(doubtful, [&](uint64_t key) {
      return std::ranges::binary_search(stored, key);
    });
    if (doubtful.empty() && !stored.empty()) return absl::OkStatus();
    PARAMO_ASSIGN_OR_RETURN(const auto earlier, logs_.FetchKeys(scope_.logs));
    const auto was_erased = [&](uint64_t key) { return earlier.Contains(key); };
    result_.is_repeat =
        stored.empty() && std::ranges::all_of(scope_.keys, was_erased);
    const auto unknown = std::ranges::find_if_not(doubtful, was_erased);
    if (unknown == doubtful.end()) return absl::OkStatus();
    if (scope_.may_be_raw_ids) {
      return absl::InvalidArgumentError(absl::StrCat(
          "the keys of a built-in model are hashes, and ", *unknown,
          " is not one of them; to erase a value of the data, add --column "
          "NAME"));
    }
    return absl::InvalidArgumentError(absl::StrCat(
        DescribeErasedKey(request_, scope_, *unknown),
        " has no row, and a float or a spreadsheet may have rounded it; take "
        "the ids from their source as text or as integers"));
  }

  // A restore that was published before the confirmation has not applied it.
  absl::Status DeleteRows() {
    while (!scope_.keys.empty()) {
      FaultPoint("client.erase.announced");
      for (const Table& table : scope_.tables) {
        const absl::Status deleted =
            ForEachBatch(table, scope_.keys, [&](auto batch) {
              PARAMO_RETURN_IF_ERROR(patience_.CheckWanted());
              return client::ToAbsl(table.Delete(batch).status());
            });
        if (!absl::IsNotFound(deleted)) PARAMO_RETURN_IF_ERROR(deleted);
      }
      FaultPoint("client.erase.deleted");
      PARAMO_RETURN_IF_ERROR(logs_.Confirm(scope_.logs, scope_.keys));
      PARAMO_ASSIGN_OR_RETURN(const bool is_replaced, HasOtherTables());
      if (!is_replaced) break;
      absl::SleepFor(Patience::kPollPeriod);  // until this client knows of them
      PARAMO_ASSIGN_OR_RETURN(scope_, FindErasureScope(cluster_, request_));
    }
    return absl::OkStatus();
  }

  // Asks the coordinator, because this client's view may be late.
  absl::StatusOr<bool> HasOtherTables() {
    std::map<std::string, uint32_t> ids;
    for (const Table& table : scope_.tables)
      ids[table.name()] = table.info().id;
    if (ids.empty()) ids[request_.table] = kNoPurgedTable;
    for (const auto& [name, id] : ids) {
      const auto now = control_.DescribeTable(name, patience_.timeout());
      if (!absl::IsNotFound(now.status())) PARAMO_RETURN_IF_ERROR(now.status());
      if ((now.ok() ? (*now)->id() : kNoPurgedTable) != id) return true;
    }
    return false;
  }

  absl::Status Purge() {
    std::vector<uint32_t> ids;
    ids.reserve(scope_.tables.size());
    for (const Table& table : scope_.tables) ids.push_back(table.info().id);
    if (ids.empty()) ids.push_back(kNoPurgedTable);
    std::map<uint32_t, UnpurgedServer> unpurged;
    for (const uint32_t id : ids) {
      PARAMO_ASSIGN_OR_RETURN(const auto servers,
                              PurgeCluster(control_, id, patience_));
      for (const auto& server : servers) unpurged.emplace(server.id, server);
    }
    for (const auto& [id, server] : unpurged) {
      if (server.retired) ++result_.retired_servers;
      (server.retired ? result_.warnings : failures_)
          .push_back(
              absl::StrCat("server ", id, " (", Printable(server.address),
                           ") may still hold the rows: ", server.reason));
    }
    return absl::OkStatus();
  }

  absl::Status AwaitStores() {
    PARAMO_ASSIGN_OR_RETURN(StoreOutcomes stores, stores_.Finish());
    const bool may_lack_stores = stores.erase("") > 0;
    for (const auto& [url, outcome] : stores) {
      if (outcome.ok()) {
        result_.stores.push_back(url);
        continue;
      }
      failures_.push_back(
          absl::StrCat("the store ", Printable(url, 4096),
                       " lacks the erasure: ", outcome.message()));
    }
    if (result_.stores.size() < stores.size()) {
      failures_.emplace_back(kStoreRemedies);
    }
    if (may_lack_stores) {
      failures_.push_back(DescribeUnlistedStores(result_.stores));
    }
    return absl::OkStatus();
  }

  absl::Status CheckStillErased() {
    PARAMO_ASSIGN_OR_RETURN(const auto stored,
                            FindStoredKeys(scope_.tables, scope_.keys));
    if (stored.empty()) return absl::OkStatus();
    return absl::AbortedError(absl::StrCat(
        DescribeErasedKey(request_, scope_, stored.front()),
        " was written again during the erasure; remove it from the training "
        "data and repeat the erasure"));
  }

  void WarnOfOtherTables() {
    for (const std::string& table : FindWorkerJobTables(cluster_, scope_)) {
      result_.warnings.push_back(absl::StrCat(
          "table ", Printable(table),
          " of an unfinished job may still hold the keys; ",
          table.ends_with(".use_lists") ? "finish the job, or drop that table"
                                        : "erase them there too"));
    }
    if (scope_.keys.empty()) return;
    // Listed after the confirmation, which every later copy applies.
    const auto models = ListModels(cluster_);
    if (!models.ok()) {
      return result_.warnings.push_back(
          "copies of the model may still hold the keys: " +
          models.status().message());
    }
    for (const std::string& name : FindRelatedTables(*models, scope_)) {
      if (!MayHaveKeys(name)) continue;
      result_.warnings.push_back(absl::StrCat(
          "table ", Printable(name),
          " of another model may still hold the keys; if that model is a copy "
          "or a branch, erase them there too"));
    }
  }

  bool MayHaveKeys(const std::string& name) {
    const auto table = cluster_.OpenTable(name);
    if (!table.ok()) return table.status().code() != Code::kNotFound;
    const auto stored = FindStoredKeys({*table}, scope_.keys);
    return !stored.ok() || !stored->empty();
  }

  Cluster& cluster_;
  const ErasureRequest& request_;
  const EraseOptions& options_;
  client::Control& control_ = cluster_.core().control();
  const Patience patience_{options_, cluster_.core().clock()};
  LogWriter logs_{cluster_, patience_};
  StoreUpdates stores_{cluster_, options_, patience_};
  ErasureScope scope_;
  std::vector<std::string> failures_;
  ErasureResult result_;
};

Result<ErasureResult> Erase(Cluster& cluster, const ErasureRequest& request,
                            const EraseOptions& options) {
  auto result = Eraser(cluster, request, options).Run();
  if (result.ok()) return *std::move(result);
  ErrorDetails details;
  details.message = std::string(result.status().message());
  details.action = "table erase";
  details.hint = "see docs/serve/erasing.md";
  return Status(static_cast<Code>(result.status().code()), std::move(details));
}

}  // namespace
}  // namespace paramo::model

namespace paramo {
inline namespace sdk {

Result<ErasureResult> EraseKeys(Cluster& cluster, const std::string& table,
                                std::span<const uint64_t> keys,
                                const EraseOptions& options) {
  return model::Erase(
      cluster, {.table = table, .keys = keys, .dropped = options.dropped},
      options);
}

Result<ErasureResult> EraseValues(Cluster& cluster, const std::string& model,
                                  const std::string& column,
                                  std::span<const std::string> values,
                                  const EraseOptions& options) {
  if (column.empty()) {
    return Status(Code::kInvalidArgument, "the name of the column is empty");
  }
  return model::Erase(
      cluster, {.table = model, .column = column, .values = values}, options);
}

}  // namespace sdk
}  // namespace paramo
