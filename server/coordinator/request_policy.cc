#include "server/coordinator/request_policy.h"

#include <algorithm>

#include <google/protobuf/text_format.h>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/routing/table_error.h"
#include "common/tls/permissions.h"
#include "paramo/v1/control.pb.h"
#include "paramo/v1/snapshot.pb.h"

namespace paramo {

absl::Status CheckRequestScope(const tls::Identity& caller,
                               const v1::WorkerHeartbeatRequest& request) {
  if (const std::string& model = request.progress().model(); !model.empty()) {
    PARAMO_RETURN_IF_ERROR(caller.CheckName(model + ".model"));
  }
  return request.has_listing() ? caller.CheckName(request.listing().name())
                               : caller.CheckSession(request.session());
}

absl::Status CheckRequestScope(const tls::Identity& caller,
                               const v1::CreateTableRequest& request) {
  const std::string& first = request.spec().name();
  if (request.further_specs().empty()) return caller.CheckName(first);
  PARAMO_RETURN_IF_ERROR(AboutTable(caller.CheckName(first), first));
  for (const v1::TableSpec& spec : request.further_specs()) {
    PARAMO_RETURN_IF_ERROR(
        AboutTable(caller.CheckName(spec.name()), spec.name()));
  }
  return absl::OkStatus();
}

absl::Status CheckRequestScope(const tls::Identity& caller,
                               const v1::DropTableRequest& request) {
  for (const auto& table : request.further_tables()) {
    PARAMO_RETURN_IF_ERROR(caller.CheckName(table.name()));
  }
  return caller.CheckName(request.name());
}

absl::Status CheckRequestScope(const tls::Identity& caller,
                               const v1::CreateSnapshotRequest& request) {
  if (request.tables().empty() && caller.authenticated() &&
      caller.role != tls::kAdmin && caller.prefix.empty()) {
    return absl::PermissionDeniedError(absl::StrCat(
        caller.ToString(), " may not save all tables; name the ones to save"));
  }
  for (const std::string& table : request.tables()) {
    PARAMO_RETURN_IF_ERROR(caller.CheckName(table));
  }
  return absl::OkStatus();
}

absl::Status CheckRequestScope(const tls::Identity& caller,
                               const v1::SnapshotSchedule& request) {
  for (const std::string& table : request.tables()) {
    PARAMO_RETURN_IF_ERROR(caller.CheckName(table));
  }
  return caller.CheckName(request.name());
}

absl::Status CheckRequestScope(const tls::Identity& caller,
                               const v1::PublishRestoreRequest& request) {
  for (const auto& table : request.tables()) {
    PARAMO_RETURN_IF_ERROR(caller.CheckName(table.name()));
  }
  for (const std::string& table : request.source_tables()) {
    PARAMO_RETURN_IF_ERROR(caller.CheckName(table));
  }
  for (const v1::ManifestJob& job : request.jobs()) {
    PARAMO_RETURN_IF_ERROR(caller.CheckName(job.name()));
  }
  for (const std::string& job : request.remove_jobs()) {
    PARAMO_RETURN_IF_ERROR(caller.CheckName(job));
  }
  return absl::OkStatus();
}

absl::Status CheckRequestScope(const tls::Identity& caller,
                               const v1::ListErasedKeysRequest& request) {
  if (!request.all_tables() || !caller.authenticated()) return absl::OkStatus();
  return tls::CheckMethod(caller, "paramo.v1.Snapshots/RecordErasureLog");
}

absl::Status CheckStagingScope(const tls::Identity& caller,
                               const v1::PublishRestoreRequest& request,
                               const v1::ClusterState& state) {
  if (request.dry_run() || !caller.authenticated()) return absl::OkStatus();
  for (const auto& rename : request.tables()) {
    const auto staging =
        std::ranges::find(state.tables(), rename.staging_id(), &v1::Table::id);
    if (staging == state.tables().end()) {
      return absl::NotFoundError(
          absl::StrCat("the staging table of ", Printable(rename.name()),
                       " was dropped during the restore"));
    }
    PARAMO_RETURN_IF_ERROR(caller.CheckName(staging->spec().name()));
  }
  return absl::OkStatus();
}

absl::Status CheckErasuresInScope(const tls::Identity& caller,
                                  const v1::ListErasedKeysReply& reply) {
  for (const v1::ErasedKeys& erasure : reply.erasures()) {
    if (erasure.tables().empty()) continue;
    PARAMO_RETURN_IF_ERROR(
        Annotate(caller.CheckName(erasure.tables(0)),
                 "the load must leave out the erased keys of another table"));
  }
  return absl::OkStatus();
}

void KeepQuotasInScope(const tls::Identity& caller,
                       v1::ListQuotasReply& reply) {
  const auto is_foreign = [&](const v1::QuotaUse& use) {
    const std::string& prefix = use.quota().prefix();
    return !prefix.starts_with(caller.prefix) &&
           !caller.prefix.starts_with(prefix);
  };
  auto& quotas = *reply.mutable_quotas();
  quotas.erase(std::remove_if(quotas.begin(), quotas.end(), is_foreign),
               quotas.end());
}

void KeepEventsInScope(const tls::Identity& caller,
                       v1::ListEventsReply& reply) {
  const auto is_foreign = [&](const v1::ClusterEvent& event) {
    return !event.job().empty() && !caller.CheckName(event.job()).ok();
  };
  auto& events = *reply.mutable_events();
  events.erase(std::remove_if(events.begin(), events.end(), is_foreign),
               events.end());
}

absl::Status CheckRequestScope(const tls::Identity& caller,
                               const v1::ReadDateRequest& request) {
  if (request.coordinator().empty() || !caller.authenticated() ||
      caller.role == tls::kNode) {
    return absl::OkStatus();
  }
  return absl::PermissionDeniedError(
      caller.ToString() + " may not report a date: it requires the role node");
}

void BindNextSession(const tls::Identity& caller, IdCounter& sessions) {
  if (!caller.authenticated()) return;
  const uint64_t count = (sessions.last() >> tls::kSessionOwnerBits) + 1;
  const SessionId next =
      count << tls::kSessionOwnerBits | caller.ComputeSessionOwner();
  sessions.SkipPast(next - 1);
}

// Stays ahead of an average of 250 sessions per second, and fits the remaining
// 40 bits until the year 2109.
SessionId BoundSessionFloor(absl::Time now) {
  return static_cast<SessionId>(absl::ToUnixMillis(now) / 4)
         << tls::kSessionOwnerBits;
}

std::string OneLineText(const google::protobuf::Message& message) {
  google::protobuf::TextFormat::Printer printer;
  printer.SetSingleLineMode(true);
  std::string text;
  if (!printer.PrintToString(message, &text)) return "(unprintable)";
  if (text.ends_with(' ')) text.pop_back();
  return text;
}

std::vector<std::string> DescribeForAudit(
    const v1::CreateTableRequest& request) {
  v1::CreateTableRequest one = request;
  one.clear_further_specs();
  std::vector<std::string> lines = {OneLineText(one)};
  for (const v1::TableSpec& spec : request.further_specs()) {
    if (lines.size() == kTablesMax) break;  // such a request is refused
    *one.mutable_spec() = spec;
    lines.push_back(OneLineText(one));
  }
  return lines;
}

std::vector<std::string> DescribeForAudit(const v1::DropTableRequest& request) {
  v1::DropTableRequest one = request;
  one.clear_further_tables();
  std::vector<std::string> lines = {OneLineText(one)};
  for (const auto& table : request.further_tables()) {
    if (lines.size() == kTablesMax) break;  // such a request is refused
    lines.push_back(OneLineText(table));
  }
  return lines;
}

void AuditLog::Record(const Call& call, const absl::Status& result) {
  constexpr size_t kRequestBytesMax = 2048;
  constexpr size_t kSnapshotsRemembered = 64;  // more than can be queued
  const std::string line =
      absl::StrFormat("audit: identity=%s method=%s result=%s peer=%s {%s}",
                      call.caller.ToString(), call.method,
                      absl::StatusCodeToString(result.code()), call.peer,
                      call.request.substr(0, kRequestBytesMax));
  if (call.method == "CreateSnapshot") {
    MutexLock lock(mu_);
    if (std::ranges::contains(snapshots_, line)) return;
    snapshots_.push_back(line);
    if (snapshots_.size() > kSnapshotsRemembered) snapshots_.pop_front();
  }
  LogLine(LogLevel::kInfo, line);
}

}  // namespace paramo
