// `paramo table erase TABLE --key KEY`: deletes rows, and removes them from the
// servers' files. See docs/serve/erasing.md.
#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <cstdio>
#include <map>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "client/cli/cluster_control.h"
#include "client/cli/commands.h"
#include "client/cli/commands/cluster_purge.h"
#include "client/cli/commands/erasure_scope.h"
#include "client/cli/commands/table_rows.h"
#include "client/core/core.h"
#include "client/snapshot/erased_rows.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "paramo/v1/snapshot.pb.h"

namespace paramo::cli {
namespace {

struct Erasure : ErasureArguments {
  absl::Duration wait = absl::Hours(1);
};

struct ErasureResult {
  std::vector<std::string> tables;
  size_t found = 0;  // of the keys, those that a table held
  std::vector<UnpurgedServer> unpurged;
  std::vector<std::string> job_tables;      // which may hold the keys too
  std::vector<std::string> related_tables;  // of other models, with such a row
  std::set<std::string> former_tables;
};

absl::StatusOr<std::set<uint64_t>> FindStoredKeys(
    const std::vector<Table>& tables, const std::vector<uint64_t>& keys) {
  std::set<uint64_t> stored;
  if (keys.empty()) return stored;
  for (const Table& table : tables) {
    const auto rows = table.Read(keys);
    PARAMO_RETURN_IF_ERROR(FromClient(rows.status()));
    for (size_t i = 0; i < keys.size(); ++i) {
      if (rows->counters[i].count > 0) stored.insert(keys[i]);
    }
  }
  return stored;
}

// A table that cannot be read counts as one that has a row.
std::vector<std::string> FindRelatedTablesWithRows(Cluster& cluster,
                                                   const ErasureScope& scope) {
  std::vector<std::string> names;
  for (const std::string& name : FindRelatedTables(scope)) {
    const auto table = cluster.OpenTable(name);
    if (table.status().code() == Code::kNotFound) continue;
    if (table.ok()) {
      const auto stored = FindStoredKeys({*table}, scope.keys);
      if (stored.ok() && stored->empty()) continue;
    }
    names.push_back(name);
  }
  return names;
}

absl::Status CheckStillErased(const Erasure& erasure,
                              const ErasureScope& scope) {
  PARAMO_ASSIGN_OR_RETURN(const auto stored,
                          FindStoredKeys(scope.tables, scope.keys));
  for (size_t i = 0; i < scope.keys.size(); ++i) {
    if (!stored.contains(scope.keys[i])) continue;
    return absl::AbortedError(absl::StrCat(
        "key ", Printable(erasure.keys[i]),
        " was written again during the erasure; remove it from the training "
        "data and repeat this command"));
  }
  return absl::OkStatus();
}

// The entries that one command adds to the cluster's record of erased keys.
class ErasureEntries {
 public:
  ErasureEntries(Cluster& cluster, const ErasureScope& scope,
                 client::Control& control, absl::Duration timeout)
      : scope_(scope),
        control_(control),
        timeout_(timeout),
        cluster_id_(cluster.core().view().map()->cluster_id()) {
    for (size_t group = 0; group < scope.names.size(); ++group) {
      for (size_t i = 0; i < scope.keys.size(); ++i) {
        if (i % kKeysPerErasureMax == 0) AddEntry(group);
        entries_.back().add_hashes(
            client::HashErasedKey(cluster_id_, scope.keys[i]));
      }
    }
  }

  // A repeated call gives the entries a later date.
  absl::Status Store() {
    for (const v1::ErasedKeys& entry : entries_) {
      PARAMO_RETURN_IF_ERROR(control_.RecordErasedKeys(entry, timeout_));
    }
    return absl::OkStatus();
  }

  // Returns the keys that earlier commands have erased from the scope's tables.
  absl::StatusOr<client::ErasedKeySet> FetchEarlier() {
    v1::ListErasedKeysRequest request;
    for (const Table& table : scope_.tables) {
      request.add_tables(table.name());
      request.add_table_ids(table.info().id);
    }
    const auto reply = control_.ListErasedKeys(request, timeout_);
    PARAMO_RETURN_IF_ERROR(reply.status());
    std::vector<uint64_t> hashes;
    for (const v1::ErasedKeys& entry : (*reply)->erasures()) {
      hashes.insert(hashes.end(), entry.hashes().begin(), entry.hashes().end());
    }
    return client::ErasedKeySet(cluster_id_, std::move(hashes));
  }

 private:
  // Each group of names has its own entries, because a client with a prefix may
  // read only the entries of that prefix.
  void AddEntry(size_t group) {
    v1::ErasedKeys& entry = entries_.emplace_back();
    entry.set_id(MakeRandomId());
    for (const std::string& name : scope_.names[group]) entry.add_tables(name);
    if (group > 0) return;
    for (const Table& table : scope_.tables) {
      entry.add_table_ids(table.info().id);
    }
  }

  const ErasureScope& scope_;
  client::Control& control_;
  const absl::Duration timeout_;
  const uint64_t cluster_id_;
  std::vector<v1::ErasedKeys> entries_;
};

// A number is a hashed key of the model if it has a row, or has been erased.
absl::Status CheckNoRawIds(const Erasure& erasure, const ErasureScope& scope,
                           const std::set<uint64_t>& stored,
                           ErasureEntries& entries) {
  if (!scope.may_be_raw_ids) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(const auto earlier, entries.FetchEarlier());
  for (size_t i = 0; i < scope.keys.size(); ++i) {
    if (stored.contains(scope.keys[i]) || earlier.Contains(scope.keys[i])) {
      continue;
    }
    return absl::InvalidArgumentError(absl::StrCat(
        "nothing was erased: the keys of a built-in model are hashes, and ",
        Printable(erasure.keys[i]),
        " is not one of them; to erase a value of the data, add --column "
        "NAME"));
  }
  return absl::OkStatus();
}

absl::StatusOr<std::vector<UnpurgedServer>> PurgeTables(
    client::Control& control, const ErasureScope& scope,
    const PurgeTimes& times) {
  std::map<uint32_t, UnpurgedServer> by_id;
  for (const Table& table : scope.tables) {
    PARAMO_ASSIGN_OR_RETURN(const auto servers,
                            PurgeCluster(control, table.info().id, times));
    for (const UnpurgedServer& server : servers) {
      by_id.emplace(server.id, server);
    }
  }
  std::vector<UnpurgedServer> unpurged;
  unpurged.reserve(by_id.size());
  for (const auto& [id, server] : by_id) unpurged.push_back(server);
  return unpurged;
}

absl::StatusOr<ErasureResult> EraseKeys(const Erasure& erasure,
                                        const ClusterFlags& flags) {
  ClusterControl control(flags);
  PARAMO_ASSIGN_OR_RETURN(const auto cluster, ConnectTo(flags));
  PARAMO_ASSIGN_OR_RETURN(const ErasureScope scope,
                          FindErasureScope(*cluster, erasure));
  PARAMO_ASSIGN_OR_RETURN(const auto stored,
                          FindStoredKeys(scope.tables, scope.keys));
  ErasureEntries entries(*cluster, scope, control, flags.timeout);
  PARAMO_RETURN_IF_ERROR(CheckNoRawIds(erasure, scope, stored, entries));
  PARAMO_RETURN_IF_ERROR(entries.Store());
  ErasureResult result;
  for (const Table& table : scope.tables) {
    result.tables.push_back(table.name());
    if (scope.keys.empty()) continue;
    PARAMO_RETURN_IF_ERROR(FromClient(table.Delete(scope.keys).status()));
  }
  auto unpurged = PurgeTables(control, scope,
                              {.call = flags.timeout, .total = erasure.wait});
  // A snapshot may have been cut between the first date and the deletion.
  const absl::Status dated = entries.Store();
  PARAMO_RETURN_IF_ERROR(
      Annotate(unpurged.status(),
               "the rows are deleted, but files may still hold them"));
  PARAMO_RETURN_IF_ERROR(dated);
  PARAMO_RETURN_IF_ERROR(CheckStillErased(erasure, scope));
  result.found = stored.size();
  result.unpurged = *std::move(unpurged);
  result.job_tables = FindWorkerJobTables(*cluster, scope);
  result.related_tables = FindRelatedTablesWithRows(*cluster, scope);
  result.former_tables = scope.former_tables;
  return result;
}

std::string DescribeLaterLoads(const Erasure& erasure,
                               const ErasureResult& result) {
  if (erasure.keys.empty()) {
    return "A restore of those brings back every row that --key has not named.";
  }
  std::string text =
      "A resume, branch or restore of this table in this cluster leaves these "
      "keys out.\n";
  if (!result.former_tables.empty()) {
    absl::StrAppend(&text, "That includes its states under the former name(s) ",
                    absl::StrJoin(result.former_tables, ", "), ".\n");
  }
  return text +
         "Published versions keep the rows until they are pruned, so a "
         "rollback serves them.";
}

int ShowErasure(const Erasure& erasure, const ClusterFlags& flags,
                const ErasureResult& result) {
  bool complete = true;
  for (const UnpurgedServer& server : result.unpurged) {
    complete &= server.retired;
    std::fprintf(stderr, "paramo: server %u (%s) may still hold the rows: %s\n",
                 server.id, Printable(server.address).c_str(),
                 server.reason.c_str());
  }
  for (const std::string& table : result.job_tables) {
    std::fprintf(stderr,
                 "paramo: table %s of an unfinished job may still hold the "
                 "keys; %s\n",
                 Printable(table).c_str(),
                 table.ends_with(".use_lists")
                     ? "finish the job, or drop that table"
                     : "erase them there too");
  }
  for (const std::string& table : result.related_tables) {
    std::fprintf(stderr,
                 "paramo: table %s of another model may still hold the keys; "
                 "if that model is a copy or a branch, erase them there too\n",
                 Printable(table).c_str());
  }
  if (!complete) return kExitFailure;
  const std::string found = absl::StrCat("keys that had a row: ", result.found,
                                         " of ", erasure.keys.size(), "\n");
  return ShowDone(
      flags,
      absl::StrCat(
          erasure.keys.empty() ? "" : found, "erased the deleted rows of ",
          absl::StrJoin(result.tables, " and "),
          " from the files of all running servers\n"
          "They remain in versions, snapshots, exports and copies made before "
          "now.\nThe next version or snapshot shares no file of this table "
          "with those,\nso make one and then delete the older ones "
          "(docs/serve/erasing.md).\n",
          DescribeLaterLoads(erasure, result)),
      {{"table", erasure.table},
       {"keys", erasure.keys.size()},
       {"found", result.found},
       {"retired_servers", result.unpurged.size()}});
}

// Config splits a repeatable flag at commas, which would erase other values.
absl::Status CheckNoCommaInValues(const Args& args) {
  for (size_t i = 0; i < args.size(); ++i) {
    const bool is_value =
        args[i].starts_with("--key=") || (i > 0 && args[i - 1] == "--key");
    if (!is_value || args[i].find(',') == std::string::npos) continue;
    return absl::InvalidArgumentError(
        "with --column, a --key cannot have a comma; repeat --key for several "
        "values, or erase the hash that paramo.feature_key returns");
  }
  return absl::OkStatus();
}

}  // namespace

int RunTableErase(const Args& args) {
  ClusterFlags flags;
  Erasure erasure;
  Config config("paramo table erase",
                "permanently removes deleted rows from the servers' files");
  config.Positional("table", erasure.table,
                    "the table's name, or with --column the model's");
  config.Texts("key", erasure.keys, "delete this key for good; repeatable")
      .Unit("KEY")
      .FlagOnly();
  config
      .Text("column", erasure.column,
            "the keys are values of this column of a built-in model")
      .Unit("NAME")
      .FlagOnly();
  config
      .Duration("wait", erasure.wait,
                {absl::Milliseconds(1), absl::Hours(7 * 24)},
                "how long the servers may take")
      .FlagOnly();
  flags.AddTo(config);
  config.Check([&]() -> absl::Status {
    if (erasure.column.empty()) return ParseErasedKeys(erasure.keys).status();
    if (!erasure.keys.empty()) return CheckNoCommaInValues(args);
    return absl::InvalidArgumentError(
        "--column needs a value; add --key VALUE");
  });
  config.Example("paramo table erase users --key 1042 --key 77");
  config.Example("paramo table erase clicks --column user --key alice");
  if (auto status = config.ParseMain(args)) return *status;
  const auto result = EraseKeys(erasure, flags);
  return result.ok() ? ShowErasure(erasure, flags, *result)
                     : Fail(result.status());
}

}  // namespace paramo::cli
