// `paramo table erase TABLE --key KEY`: deletes rows, and removes them from the
// servers' files. See docs/serve/erasing.md.
#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <cstdio>
#include <string>
#include <vector>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "client/cli/cluster_control.h"
#include "client/cli/commands.h"
#include "client/cli/commands/cluster_purge.h"
#include "client/cli/commands/table_rows.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::cli {
namespace {

struct Erasure {
  std::string table;
  std::vector<uint64_t> keys;
  absl::Duration wait = absl::Hours(1);
};

struct ErasureResult {
  size_t found = 0;  // of the keys, those that the table held
  std::vector<UnpurgedServer> unpurged;
  std::vector<std::string> job_tables;  // which may hold the keys too
  std::string advice;
};

// A negative number is the key with the same 64 bits, as in an int64 tensor.
absl::Status ParseErasedKeys(const std::vector<std::string>& texts,
                             std::vector<uint64_t>& keys) {
  keys.clear();
  for (const std::string& text : texts) {
    uint64_t key = 0;
    if (int64_t negative = 0; absl::SimpleAtoi(text, &negative)) {
      key = static_cast<uint64_t>(negative);
    } else if (!absl::SimpleAtoi(text, &key)) {
      return absl::InvalidArgumentError(absl::StrCat(
          "--key ", Printable(text, 64), ": expected a 64-bit integer"));
    }
    keys.push_back(key);
  }
  return absl::OkStatus();
}

absl::StatusOr<std::vector<uint64_t>> FindStoredKeys(
    const Table& table, const std::vector<uint64_t>& keys) {
  std::vector<uint64_t> stored;
  if (keys.empty()) return stored;
  const auto rows = table.Read(keys);
  PARAMO_RETURN_IF_ERROR(FromClient(rows.status()));
  for (size_t i = 0; i < keys.size(); ++i) {
    if (rows->counters[i].count > 0) stored.push_back(keys[i]);
  }
  return stored;
}

absl::Status CheckStillErased(const Table& table,
                              const std::vector<uint64_t>& keys) {
  PARAMO_ASSIGN_OR_RETURN(const auto stored, FindStoredKeys(table, keys));
  if (stored.empty()) return absl::OkStatus();
  return absl::AbortedError(absl::StrCat(
      "key ", stored[0],
      " was written again during the erasure; remove it from the training "
      "data and repeat this command"));
}

// The tables of paramo-worker's models that have a row for each feature key.
constexpr const char* kKeyTableSuffixes[] = {".weight", ".embedding",
                                             ".key_rows"};

// Returns the tables in which an unfinished job of paramo-worker keeps values
// of the rows of `table` (docs/formats/model.md).
std::vector<std::string> FindWorkerJobTables(Cluster& cluster,
                                             const std::string& table) {
  std::vector<std::string> names;
  const auto matches = [&](const char* end) { return table.ends_with(end); };
  if (std::ranges::none_of(kKeyTableSuffixes, matches)) return names;
  const std::string prefix = table.substr(0, table.rfind('.'));
  const std::string suffix = table.substr(prefix.size());
  names = {prefix + ".uses", prefix + ".use_lists",
           absl::StrCat(prefix, ".best0", suffix),
           absl::StrCat(prefix, ".best1", suffix)};
  std::erase_if(names, [&](const std::string& name) {
    return !cluster.OpenTable(name).ok();
  });
  return names;
}

// Returns advice if `table` belongs to a built-in model, and the erasure
// probably missed a row.
std::string AdviseOnBuiltInModel(Cluster& cluster, const Erasure& erasure,
                                 size_t found) {
  const std::string prefix = erasure.table.substr(0, erasure.table.rfind('.'));
  if (!cluster.OpenTable(prefix + ".schema").ok()) return "";
  for (const char* suffix : kKeyTableSuffixes) {
    const auto other = cluster.OpenTable(prefix + suffix);
    if (!other.ok()) continue;
    const auto stored = FindStoredKeys(*other, erasure.keys);
    if (!stored.ok() || stored->empty()) continue;
    return absl::StrCat("table ", Printable(other->name()), " also holds key ",
                        stored->front(), "; erase the keys there too");
  }
  return found == erasure.keys.size()
             ? ""
             : "the keys of a built-in model are hashes; in Python, "
               "paramo.feature_key(COLUMN, VALUE) returns the key of a value";
}

absl::StatusOr<ErasureResult> EraseKeys(const Erasure& erasure,
                                        const ClusterFlags& flags) {
  ClusterControl control(flags);
  PARAMO_ASSIGN_OR_RETURN(const auto described,
                          control.DescribeTable(erasure.table, flags.timeout));
  if (described->spec().has_tensor()) {
    return absl::InvalidArgumentError(
        absl::StrCat(Printable(erasure.table),
                     " is a dense tensor, which has no keys to erase"));
  }
  PARAMO_ASSIGN_OR_RETURN(const auto cluster, ConnectTo(flags));
  const auto table = cluster->OpenTable(erasure.table);
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  PARAMO_ASSIGN_OR_RETURN(const auto stored,
                          FindStoredKeys(*table, erasure.keys));
  if (!erasure.keys.empty()) {
    PARAMO_RETURN_IF_ERROR(FromClient(table->Delete(erasure.keys).status()));
  }
  auto unpurged = PurgeCluster(control, described->id(),
                               {.call = flags.timeout, .total = erasure.wait});
  PARAMO_RETURN_IF_ERROR(
      Annotate(unpurged.status(),
               "the rows are deleted, but files may still hold them"));
  PARAMO_RETURN_IF_ERROR(CheckStillErased(*table, erasure.keys));
  return ErasureResult{stored.size(), *unpurged,
                       FindWorkerJobTables(*cluster, erasure.table),
                       AdviseOnBuiltInModel(*cluster, erasure, stored.size())};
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
  if (!result.advice.empty()) {
    std::fprintf(stderr, "paramo: %s\n", result.advice.c_str());
  }
  if (!complete) return kExitFailure;
  const std::string found = absl::StrCat("keys that had a row: ", result.found,
                                         " of ", erasure.keys.size(), "\n");
  return ShowDone(
      flags,
      absl::StrCat(
          erasure.keys.empty() ? "" : found, "erased the deleted rows of ",
          Printable(erasure.table),
          " from the files of all running servers\n"
          "They remain in versions, snapshots, exports and copies made before "
          "now.\nThe next version or snapshot shares no file of this table "
          "with those,\nso make one and then delete the older ones "
          "(docs/serve/erasing.md)."),
      {{"table", erasure.table},
       {"keys", erasure.keys.size()},
       {"found", result.found},
       {"retired_servers", result.unpurged.size()}});
}

}  // namespace

int RunTableErase(const Args& args) {
  ClusterFlags flags;
  Erasure erasure;
  std::vector<std::string> keys;
  Config config("paramo table erase",
                "permanently removes deleted rows from the servers' files");
  config.Positional("table", erasure.table, "the table's name");
  config.Texts("key", keys, "delete this key first; repeatable")
      .Unit("INTEGER")
      .FlagOnly();
  config
      .Duration("wait", erasure.wait,
                {absl::Milliseconds(1), absl::Hours(7 * 24)},
                "how long the servers may take")
      .FlagOnly();
  flags.AddTo(config);
  config.Check([&] { return ParseErasedKeys(keys, erasure.keys); });
  config.Example("paramo table erase users --key 1042 --key 77");
  if (auto status = config.ParseMain(args)) return *status;
  const auto result = EraseKeys(erasure, flags);
  return result.ok() ? ShowErasure(erasure, flags, *result)
                     : Fail(result.status());
}

}  // namespace paramo::cli
