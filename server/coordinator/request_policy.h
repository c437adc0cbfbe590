// The access rules that depend on the contents of a coordinator request, and
// the audit log. The transport has already checked the caller's role.
#pragma once

#include <algorithm>
#include <deque>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "common/base/ids.h"
#include "common/base/mutex.h"
#include "common/blob/store_locations.h"
#include "common/tls/identity.h"
#include "server/coordinator/changes.h"

namespace google::protobuf {
class Message;
}

namespace paramo {
namespace v1 {
class ClusterState;
class CreateSnapshotRequest;
class CreateTableRequest;
class DropTableRequest;
class ListErasedKeysReply;
class ListErasedKeysRequest;
class ListEventsReply;
class ListQuotasReply;
class PublishRestoreRequest;
class ReadDateRequest;
class RegisterServerRequest;
class SnapshotSchedule;
class WorkerHeartbeatRequest;
}  // namespace v1

// A request refers to a session, or else names a table, job or group.
// Errors: PERMISSION_DENIED
template <typename Request>
absl::Status CheckRequestScope(const tls::Identity& caller,
                               const Request& request) {
  if constexpr (requires { request.session(); }) {
    return caller.CheckSession(request.session());
  } else if constexpr (requires { request.spec(); }) {
    return caller.CheckName(request.spec().name());
  } else if constexpr (requires { request.job(); }) {
    return caller.CheckName(request.job());
  } else if constexpr (requires { request.name(); }) {
    return caller.CheckName(request.name());
  } else {
    return absl::OkStatus();
  }
}

// The name in a registration is the server's own.
inline absl::Status CheckRequestScope(const tls::Identity&,
                                      const v1::RegisterServerRequest&) {
  return absl::OkStatus();
}

// Any client may read the date, but only a node may vote on it.
absl::Status CheckRequestScope(const tls::Identity& caller,
                               const v1::ReadDateRequest& request);

// A worker that is only listed has a name instead of a session. The model that
// it names must be the caller's too.
absl::Status CheckRequestScope(const tls::Identity& caller,
                               const v1::WorkerHeartbeatRequest& request);

// Every table of a batch must be the caller's.
absl::Status CheckRequestScope(const tls::Identity& caller,
                               const v1::CreateTableRequest& request);
absl::Status CheckRequestScope(const tls::Identity& caller,
                               const v1::DropTableRequest& request);

// A snapshot that names no tables has all those of the caller's prefix. Without
// a prefix, only an admin may take it.
absl::Status CheckRequestScope(const tls::Identity& caller,
                               const v1::CreateSnapshotRequest& request);
absl::Status CheckRequestScope(const tls::Identity& caller,
                               const v1::SnapshotSchedule& request);
absl::Status CheckRequestScope(const tls::Identity& caller,
                               const v1::PublishRestoreRequest& request);
// An erasure begins by asking about all tables, and so is refused before it
// writes to a log unless the caller is an admin without a prefix.
absl::Status CheckRequestScope(const tls::Identity& caller,
                               const v1::ListErasedKeysRequest& request);
// Publishing renames the staging tables, so they must be the caller's too.
absl::Status CheckStagingScope(const tls::Identity& caller,
                               const v1::PublishRestoreRequest& request,
                               const v1::ClusterState& state);

// Leaving out another team's entries would let the caller load its erased rows,
// and returning them would let the caller test keys. Errors: PERMISSION_DENIED
absl::Status CheckErasuresInScope(const tls::Identity& caller,
                                  const v1::ListErasedKeysReply& reply);

// Removes the tables, jobs or schedules that are outside the caller's prefix.
template <typename List>
void KeepInScope(const tls::Identity& caller, List& list) {
  const auto outside = [&](const auto& entry) {
    if constexpr (requires { entry.schedule(); }) {
      return !caller.CheckName(entry.schedule().name()).ok();
    } else if constexpr (requires { entry.model(); }) {
      return !caller.CheckName(entry.model()).ok();
    } else {
      return !caller.CheckName(entry.spec().name()).ok();
    }
  };
  list.erase(std::remove_if(list.begin(), list.end(), outside), list.end());
}

// Removes the quotas that apply to none of the caller's names.
void KeepQuotasInScope(const tls::Identity& caller, v1::ListQuotasReply& reply);

// Removes the events of jobs that are outside the caller's prefix.
void KeepEventsInScope(const tls::Identity& caller, v1::ListEventsReply& reply);

// Advances `sessions` so that its next id belongs to `caller`.
void BindNextSession(const tls::Identity& caller, IdCounter& sessions);

// CoreOptions::session_floor for a cluster that binds its sessions.
SessionId BoundSessionFloor(absl::Time now);

// Protobuf's text format on one line. ShortDebugString differs by version.
std::string OneLineText(const google::protobuf::Message& message);

// The request on one line, with users' text escaped.
template <typename Request>
std::vector<std::string> DescribeForAudit(Request request) {
  if constexpr (requires { request.url(); }) {
    // An invalid URL may contain a password.
    if (!request.url().empty() && !NormalizeStoreUrl(request.url()).ok()) {
      request.set_url("(invalid)");
    }
  }
  return {OneLineText(request)};
}
// A batch has one line per table, because the log cuts long lines.
std::vector<std::string> DescribeForAudit(
    const v1::CreateTableRequest& request);
std::vector<std::string> DescribeForAudit(const v1::DropTableRequest& request);
// The log does not get the hashes.

// Logs administrative calls. Threads: any.
class AuditLog {
 public:
  struct Call {
    const tls::Identity& caller;
    std::string peer;
    absl::string_view method;
    std::string request;
  };
  void Record(const Call& call, const absl::Status& result);

 private:
  Mutex mu_;
  // Clients poll a snapshot by repeating its request, which is logged once.
  std::deque<std::string> snapshots_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
