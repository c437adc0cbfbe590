#include "common/tls/permissions.h"

#include <algorithm>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"

namespace paramo::tls {
namespace {

enum PermissionFlag : unsigned {
  // Certificates with a prefix may call the method. Its handler checks names
  // against the prefix, or it returns only cluster metadata.
  kScoped = 1,
  kAudited = 2,
};

struct Permission {
  absl::string_view method;
  unsigned roles;
  unsigned flags = 0;
};

constexpr unsigned kWriters = kAdmin | kTrainer;
constexpr unsigned kClients = kWriters | kReader;

// docs/formats/permissions.md has the same table; a test compares every cell.
constexpr Permission kPermissions[] = {
    {"grpc.health.v1.Health/Check", kNode | kClients | kSite, kScoped},
    {"grpc.health.v1.Health/Watch", kNode | kClients | kSite, kScoped},
    {"grpc.reflection.v1.ServerReflection/ServerReflectionInfo", kAdmin},
    {"grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", kAdmin},

    {"paramo.v1.Cluster/Watch", kNode | kClients, kScoped},
    {"paramo.v1.Admin/Stats", kNode | kClients, kScoped},
    {"paramo.v1.Admin/Checksum", kClients, kScoped},
    {"paramo.v1.Admin/ListKeys", kNode | kClients, kScoped},
    {"paramo.v1.Purger/Purge", kAdmin},
    {"paramo.v1.Search/TopK", kClients, kScoped},
    {"paramo.v1.Hints/Announce", kClients, kScoped},

    {"paramo.v1.Serving/DescribeVersion", kClients, kScoped},
    {"paramo.v1.Serving/ReadRecord", kClients, kScoped},
    {"paramo.v1.Serving/Lookup", kNode | kClients, kScoped},
    {"paramo.v1.Serving/Retrieve", kNode | kClients, kScoped},
    {"paramo.v1.Serving/DescribeReplica", kNode | kClients, kScoped},

    // Requests on a stream also need the permission for Pull or Push.
    {"paramo.v1.Data/Stream", kNode | kClients, kScoped},
    {"paramo.v1.Data/Pull", kNode | kClients, kScoped},
    {"paramo.v1.Data/Push", kNode | kWriters, kScoped},
    {"paramo.v1.Data/PushPull", kNode | kWriters, kScoped},
    {"paramo.v1.Data/Replicate", kNode},

    {"paramo.v1.Coordinator/RegisterServer", kNode},
    {"paramo.v1.Coordinator/Heartbeat", kNode},

    {"paramo.v1.Coordinator/DescribeTable", kNode | kClients, kScoped},
    {"paramo.v1.Coordinator/ReportUnreachable", kNode | kClients, kScoped},
    {"paramo.v1.Coordinator/ReadDate", kNode | kClients, kScoped},
    {"paramo.v1.Coordinator/ListTables", kNode | kClients, kScoped},
    {"paramo.v1.Coordinator/CreateTable", kNode | kWriters, kScoped | kAudited},
    {"paramo.v1.Coordinator/AlterTable", kNode | kWriters, kScoped | kAudited},
    {"paramo.v1.Coordinator/DropTable", kNode | kWriters, kScoped | kAudited},
    {"paramo.v1.Coordinator/OpenSession", kNode | kWriters, kScoped},
    {"paramo.v1.Coordinator/RenewSession", kNode | kWriters, kScoped},

    {"paramo.v1.Coordinator/DescribeJob", kClients, kScoped},
    {"paramo.v1.Coordinator/ListJobs", kClients, kScoped},
    {"paramo.v1.Coordinator/ListQuotas", kClients, kScoped},
    {"paramo.v1.Coordinator/ListRuns", kClients, kScoped},
    {"paramo.v1.Coordinator/ListEvents", kClients, kScoped},
    {"paramo.v1.Coordinator/CreateJob", kWriters, kScoped},
    {"paramo.v1.Coordinator/JoinJob", kWriters, kScoped},
    {"paramo.v1.Coordinator/LeaveJob", kWriters, kScoped},
    {"paramo.v1.Coordinator/WorkerHeartbeat", kWriters, kScoped},
    {"paramo.v1.Coordinator/LeaseData", kWriters, kScoped},
    {"paramo.v1.Coordinator/Barrier", kWriters, kScoped},
    {"paramo.v1.Coordinator/StopJob", kWriters, kScoped | kAudited},
    {"paramo.v1.Coordinator/DeleteJob", kWriters, kScoped | kAudited},
    {"paramo.v1.Rendezvous/PollGroup", kWriters, kScoped},

    {"paramo.v1.Federations/CreateFederation", kWriters, kScoped | kAudited},
    {"paramo.v1.Federations/DeleteFederation", kAdmin, kScoped | kAudited},
    {"paramo.v1.Federations/ConfigureSites", kWriters, kScoped | kAudited},
    {"paramo.v1.Federations/StopFederation", kWriters, kScoped | kAudited},
    {"paramo.v1.Federations/DescribeFederation", kClients, kScoped},
    {"paramo.v1.Federations/FetchModel", kClients | kSite, kScoped},
    {"paramo.v1.Federations/PollRound", kWriters | kSite, kScoped},
    {"paramo.v1.Federations/Contribute", kWriters | kSite, kScoped},

    {"paramo.v1.Coordinator/TransferShard", kAdmin, kAudited},
    {"paramo.v1.Coordinator/UnsafePromote", kAdmin, kAudited},
    {"paramo.v1.Coordinator/DrainServer", kAdmin, kAudited},
    {"paramo.v1.Coordinator/LimitRebuilds", kAdmin, kAudited},
    {"paramo.v1.Coordinator/SetQuota", kAdmin, kAudited},
    {"paramo.v1.Coordinator/RecoverCluster", kAdmin, kAudited},
    {"paramo.v1.Coordinator/AcknowledgeLosses", kAdmin, kAudited},
    {"paramo.v1.Coordinator/RecordErasure", kAdmin, kAudited},

    {"paramo.v1.Snapshots/RecordErasedKeys", kAdmin},
    {"paramo.v1.Snapshots/RecordErasureLog", kAdmin, kAudited},
    {"paramo.v1.Snapshots/ShareErasures", kAdmin},
    {"paramo.v1.Snapshots/ListErasedKeys", kClients, kScoped},
    {"paramo.v1.Snapshots/CreateSnapshot", kWriters, kScoped | kAudited},
    {"paramo.v1.Snapshots/SetSchedule", kAdmin, kScoped | kAudited},
    {"paramo.v1.Snapshots/DeleteSchedule", kAdmin, kScoped | kAudited},
    {"paramo.v1.Snapshots/ListSchedules", kAdmin, kScoped},
    {"paramo.v1.Snapshots/PublishRestore", kWriters, kScoped | kAudited},
    {"paramo.v1.Snapshots/StartCopy", kWriters, kScoped | kAudited},
    {"paramo.v1.Snapshots/PollCopy", kWriters, kScoped},
    {"paramo.v1.Snapshots/ListOperations", kClients, kScoped},
    {"paramo.v1.Snapshots/CancelOperation", kAdmin, kScoped | kAudited},
    {"paramo.v1.SnapshotAgent/Hold", kNode},
    {"paramo.v1.SnapshotAgent/Cut", kNode},
    {"paramo.v1.SnapshotAgent/Poll", kNode},
    {"paramo.v1.SnapshotAgent/Cancel", kNode},
};

}  // namespace

absl::Status CheckMethod(const Identity& caller, absl::string_view method) {
  if (!caller.authenticated()) return absl::OkStatus();
  const auto deny = [&](const std::string& cause) {
    return absl::PermissionDeniedError(absl::StrCat(
        caller.ToString(), " may not call ", Printable(method), ": ", cause));
  };
  const auto* row =
      std::ranges::find(kPermissions, method, &Permission::method);
  if (row == std::end(kPermissions)) return deny("no role may call it");
  if ((row->roles & caller.role) == 0) {
    return deny("it requires the role " + RoleNames(row->roles));
  }
  if (!caller.prefix.empty() && (row->flags & kScoped) == 0) {
    return deny("it requires a certificate without a prefix");
  }
  return absl::OkStatus();
}

bool IsAudited(absl::string_view name) {
  return std::ranges::any_of(kPermissions, [&](const Permission& row) {
    return (row.flags & kAudited) != 0 &&
           row.method.substr(row.method.find('/') + 1) == name;
  });
}

}  // namespace paramo::tls
