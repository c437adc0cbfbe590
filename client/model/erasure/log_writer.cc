#include "client/model/erasure/log_writer.h"

#include <algorithm>
#include <array>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "client/core/core.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/routing/erasure_log.h"
#include "common/snapshot/erasures/collector.h"
#include "paramo/v1/snapshot.pb.h"

namespace paramo::model {
namespace {

// An entry without hashes stays with the coordinator, where it marks a gap.
std::map<std::string, erasure::Run> ConvertOldErasures(
    const v1::ListErasedKeysReply& reply, uint64_t cluster_id) {
  std::vector<v1::ErasedKeys> entries(reply.erasures().begin(),
                                      reply.erasures().end());
  std::ranges::stable_sort(entries, {}, &v1::ErasedKeys::unix_ms);
  std::map<std::string, erasure::Run> runs;
  for (const v1::ErasedKeys& old : entries) {
    if (old.hashes().empty() || old.tables().empty()) continue;
    // Only the entry of a built-in model has several names.
    const std::string log = old.tables_size() == 1
                                ? TableLogName(old.tables(0))
                                : ModelLogName(PrefixOfKeyTable(old.tables(0)));
    erasure::Run& run = runs[log];
    const auto& earlier = run.header.erasures;
    const erasure::Erasure next = {
        .id = old.id(),
        .previous = earlier.empty() ? 0 : earlier.back().id,
        .unix_ms = old.unix_ms()};
    run.header.cluster_id = cluster_id;
    run = erasure::MergeRuns(
        run, erasure::Run::Of(cluster_id, next,
                              {old.hashes().begin(), old.hashes().end()}));
  }
  return runs;
}

}  // namespace

struct LogWriter::Known {
  std::map<std::string, v1::ErasureLog> logs;  // by name
  std::set<std::string> migrated;
  uint64_t keys_max = 0;
};

LogWriter::LogWriter(Cluster& cluster, const Patience& patience)
    : cluster_(cluster),
      patience_(patience),
      known_(std::make_unique<Known>()) {}

LogWriter::~LogWriter() = default;

absl::Status LogWriter::Start() {
  v1::ListErasedKeysRequest request;
  request.set_reads_logs(true);
  request.set_all_tables(true);
  PARAMO_ASSIGN_OR_RETURN(
      const auto reply,
      cluster_.core().control().ListErasedKeys(request, patience_.timeout()));
  if (reply->keys_max() == 0) {
    return absl::FailedPreconditionError(
        "the coordinator runs an earlier release; upgrade it first");
  }
  known_->keys_max = reply->keys_max();
  for (const auto& log : reply->logs()) known_->logs[log.name()] = log;
  for (const auto& [log, run] : ConvertOldErasures(*reply, cluster_.id())) {
    const std::string once = run.header.name().ToString();
    PARAMO_RETURN_IF_ERROR(Append(log, run, {.once = once}));
    std::vector<uint64_t> ids;
    ids.reserve(run.header.erasures.size());
    for (const auto& old : run.header.erasures) ids.push_back(old.id);
    PARAMO_RETURN_IF_ERROR(Report(log, ids));
    known_->migrated.insert(log);
  }
  return absl::OkStatus();
}

absl::StatusOr<erasure::ErasedKeySet> LogWriter::FetchKeys(
    const std::set<std::string>& logs) {
  const std::array<erasure::RunSource*, 1> sources = {&runs_};
  erasure::ErasedKeySet keys;
  for (const std::string& log : logs) {
    erasure::Collector collector({.log = log});
    PARAMO_RETURN_IF_ERROR(collector.Update(sources));
    keys.Include(collector.keys());
  }
  return keys;
}

absl::Status LogWriter::Announce(const std::set<std::string>& logs,
                                 std::span<const uint64_t> keys) {
  for (const std::string& log : logs) {
    PARAMO_RETURN_IF_ERROR(
        Append(log, MakeRun(keys),
               {.keys_max = known_->keys_max, .postpones_merge = true}));
  }
  return absl::OkStatus();
}

// Another erasure may have confirmed its successor of the announced one before
// these rows were deleted, so the keys need a later erasure.
absl::Status LogWriter::Confirm(const std::set<std::string>& logs,
                                std::span<const uint64_t> keys) {
  for (const std::string& log : logs) {
    PARAMO_RETURN_IF_ERROR(
        Append(log, MakeRun(keys), {.keys_max = known_->keys_max}));
    PARAMO_RETURN_IF_ERROR(Report(log, {}));
  }
  return absl::OkStatus();
}

LogCounts LogWriter::ListToShare(const std::set<std::string>& logs) const {
  LogCounts counts;
  for (const auto& [name, log] : known_->logs) {
    if (logs.contains(name) || known_->migrated.contains(name)) {
      counts[name] = log.count();
    }
  }
  return counts;
}

absl::Status LogWriter::Append(const std::string& log, const erasure::Run& run,
                               const client::AppendOptions& options) {
  v1::ErasureLog& known = known_->logs[log];
  known.set_name(log);
  absl::Status status = runs_.Append(run, options, known);
  if (!absl::IsDataLoss(status)) return status;
  return absl::DataLossError(
      absl::StrCat(status.message(), "; run `paramo table drop ", log,
                   "`, after which only the stores have its keys"));
}

erasure::Run LogWriter::MakeRun(std::span<const uint64_t> keys) const {
  const uint64_t cluster_id = cluster_.id();
  std::vector<uint64_t> hashes;
  hashes.reserve(keys.size());
  for (const uint64_t key : keys) {
    hashes.push_back(erasure::HashKey(cluster_id, key));
  }
  return erasure::Run::Of(cluster_id, {.id = MakeRandomId()},
                          std::move(hashes));
}

absl::Status LogWriter::Report(const std::string& log,
                               std::span<const uint64_t> migrated_ids) {
  v1::RecordErasureLogRequest request;
  *request.mutable_log() = known_->logs.at(log);
  request.mutable_migrated_ids()->Add(migrated_ids.begin(), migrated_ids.end());
  return cluster_.core().control().RecordErasureLog(request,
                                                    patience_.timeout());
}

}  // namespace paramo::model
