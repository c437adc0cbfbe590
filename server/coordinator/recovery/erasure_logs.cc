#include "server/coordinator/recovery/erasure_logs.h"

#include <algorithm>
#include <map>
#include <set>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "common/routing/erasure_log.h"
#include "paramo/v1/snapshot.pb.h"
#include "server/coordinator/validate.h"

namespace paramo {

struct ErasureLogs::Entries {
  std::map<std::string, v1::ErasureLog> logs;  // by name
  std::map<uint64_t, v1::ErasedKeys> old;      // by id
};

ErasureLogs::ErasureLogs(Changes& changes, uint64_t keys_max)
    : changes_(changes),
      keys_max_(keys_max),
      entries_(std::make_unique<Entries>()) {}

ErasureLogs::~ErasureLogs() = default;

void ErasureLogs::Store(const v1::ErasureLog& log, Changes& changes) {
  changes.Put(kKeyPrefix + log.name(), log.SerializeAsString());
}

absl::Status ErasureLogs::Load(const std::string& value) {
  v1::ErasureLog log;
  if (!log.ParseFromString(value) || log.newest() == 0) {
    return absl::DataLossError("unreadable erasure log");
  }
  entries_->logs[log.name()] = log;
  return absl::OkStatus();
}

absl::Status ErasureLogs::LoadOld(const std::string& value) {
  v1::ErasedKeys keys;
  if (!keys.ParseFromString(value) || keys.id() == 0) {
    return absl::DataLossError("unreadable record of erased keys");
  }
  entries_->old[keys.id()] = keys;
  return absl::OkStatus();
}

absl::Status ErasureLogs::Record(const v1::RecordErasureLogRequest& request) {
  const v1::ErasureLog& log = request.log();
  PARAMO_RETURN_IF_ERROR(ValidateName("table name", log.name()));
  if (!IsErasureLogName(log.name()) || log.newest() == 0) {
    return absl::InvalidArgumentError(
        "an erasure needs the name of a log, and an id");
  }
  if (!Contains(log.name()) && entries_->logs.size() >= kTablesMax) {
    return absl::ResourceExhaustedError(absl::StrCat(
        "the cluster has erased keys under ", kTablesMax, " table names"));
  }
  v1::ErasureLog& known = entries_->logs[log.name()];
  if (known.newest() == 0 || known.count() < log.count()) {
    known = log;
    Store(log, changes_);
    changes_.MarkStateChanged();
  }
  for (const uint64_t id : request.migrated_ids()) {
    if (entries_->old.erase(id) == 0) continue;
    changes_.Delete(
        absl::StrCat(kOldKeyPrefix, absl::Hex(id, absl::kZeroPad16)));
  }
  return absl::OkStatus();
}

absl::Status ErasureLogs::FillList(const v1::ListErasedKeysRequest& request,
                                   v1::ListErasedKeysReply& reply) const {
  const std::set<std::string> tables(request.tables().begin(),
                                     request.tables().end());
  std::set<std::string> logs;
  for (const std::string& table : tables) {
    logs.insert_range(ListErasureLogs(table));
  }
  for (const auto& [name, log] : entries_->logs) {
    if (request.all_tables() || logs.contains(name)) *reply.add_logs() = log;
  }
  if (!reply.logs().empty() && !request.reads_logs()) {
    return absl::FailedPreconditionError(absl::StrCat(
        "the load must leave out the erased keys in ", reply.logs(0).name(),
        ", which this client cannot read; upgrade the client"));
  }
  const auto is_wanted = [&](const std::string& table) {
    return request.all_tables() || tables.contains(table);
  };
  for (const auto& [id, old] : entries_->old) {
    if (old.unix_ms() >= request.since_unix_ms() &&
        (old.tables().empty() ||
         std::ranges::any_of(old.tables(), is_wanted))) {
      *reply.add_erasures() = old;
    }
  }
  reply.set_erasure_count(CountErasures());
  reply.set_keys_max(keys_max_);
  return absl::OkStatus();
}

absl::Status ErasureLogs::CheckPublication(
    const v1::PublishRestoreRequest& request) const {
  if (request.dry_run() || !request.has_erasure_count() ||
      request.erasure_count() == CountErasures()) {
    return absl::OkStatus();
  }
  return absl::AbortedError("keys were erased while the tables were staged");
}

bool ErasureLogs::Contains(const std::string& log) const {
  return entries_->logs.contains(log);
}

void ErasureLogs::FillState(v1::ClusterState& state) const {
  for (const auto& [name, log] : entries_->logs) {
    *state.add_erasure_logs() = log;
    state.set_erased_keys_max(keys_max_);
  }
}

uint64_t ErasureLogs::CountErasures() const {
  uint64_t count = 0;
  for (const auto& [name, log] : entries_->logs) count += log.count();
  return count;
}

}  // namespace paramo
