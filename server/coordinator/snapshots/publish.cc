#include "server/coordinator/snapshots/publish.h"

#include <map>
#include <set>
#include <string>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "paramo/v1/snapshot.pb.h"
#include "server/coordinator/snapshots/job_checkpoint.h"
#include "server/coordinator/validate.h"

namespace paramo {
namespace {

absl::Status NameTaken(absl::string_view kind, const std::string& name) {
  return absl::AlreadyExistsError(
      absl::StrCat(kind, " ", name,
                   " already exists, and the restore may not overwrite it"));
}

absl::Status NamedTwice(absl::string_view kind, const std::string& name) {
  return absl::InvalidArgumentError(
      absl::StrCat("the restore names ", kind, " ", name, " twice"));
}

// Leaves out the tables that already have their final name.
absl::StatusOr<TableRenames> PlanRenames(
    const v1::PublishRestoreRequest& request, const Catalogue& catalogue) {
  v1::ListTablesReply list;
  catalogue.FillList(&list);
  std::map<TableId, std::string> name_of;
  std::set<std::string> existing;
  for (const v1::Table& table : list.tables()) {
    existing.insert(name_of[table.id()] = table.spec().name());
  }
  TableRenames renames;
  std::set<std::string> used;
  for (const auto& table : request.tables()) {
    const std::string& to = table.name();
    PARAMO_RETURN_IF_ERROR(ValidateName("table name", to));
    if (!used.insert(to).second) return NamedTwice("table", to);
    if (!request.dry_run()) {
      const std::string& from = name_of[table.staging_id()];
      if (from.empty()) {
        return absl::NotFoundError(absl::StrCat(
            "the staging table of ", to, " was dropped during the restore"));
      }
      if (from == to) continue;
      if (!used.insert(from).second) return NamedTwice("table", from);
      renames[from] = to;
    }
    if (existing.contains(to) && !request.overwrite()) {
      return NameTaken("table", to);
    }
  }
  return renames;
}

absl::Status CheckNoWorkers(const Job& job) {
  if (!job.HasLiveMembers()) return absl::OkStatus();
  const std::string& name = job.spec().name();
  return absl::FailedPreconditionError(
      absl::StrCat("job ", name, " has live workers; run `paramo job stop ",
                   name, "` and wait for them to leave"));
}

// `repeated`: a job of the same name may be one that this request created.
absl::Status CheckJobs(const v1::PublishRestoreRequest& request,
                       const Jobs& jobs, bool repeated) {
  std::set<std::string> names;
  for (const v1::ManifestJob& saved : request.jobs()) {
    PARAMO_RETURN_IF_ERROR(ValidateCheckpoint(saved));
    const std::string& name = saved.name();
    if (!names.insert(name).second) return NamedTwice("job", name);
    const absl::StatusOr<Job*> job = jobs.Find(name);
    if (!job.ok() || repeated) continue;
    if (!request.overwrite() && !(*job)->over()) return NameTaken("job", name);
    PARAMO_RETURN_IF_ERROR(CheckNoWorkers(**job));
  }
  for (const std::string& name : request.remove_jobs()) {
    if (names.contains(name)) return NamedTwice("job", name);
    const absl::StatusOr<Job*> job = jobs.Find(name);
    if (absl::IsInvalidArgument(job.status())) return job.status();
    if (job.ok() && !repeated) PARAMO_RETURN_IF_ERROR(CheckNoWorkers(**job));
  }
  for (const auto& [id, job] : jobs) {
    if (!job->over() || job->HasLiveMembers()) names.insert(job->spec().name());
  }
  for (const std::string& name : request.remove_jobs()) names.erase(name);
  if (names.size() <= kJobsMax) return absl::OkStatus();
  return absl::ResourceExhaustedError(absl::StrCat(
      "the restore would exceed the limit of ", kJobsMax, " jobs"));
}

// A trainer without a job is only listed under the name of its model's job.
absl::Status CheckNoListedWorkers(const v1::PublishRestoreRequest& request,
                                  const Listings& listings) {
  for (const std::string& name : request.remove_jobs()) {
    const Job* listing = listings.Find(name);
    if (listing != nullptr) PARAMO_RETURN_IF_ERROR(CheckNoWorkers(*listing));
  }
  return absl::OkStatus();
}

}  // namespace

absl::StatusOr<TableRenames> PublishRestore(
    const v1::PublishRestoreRequest& request, Catalogue& tables, Jobs& jobs) {
  PARAMO_ASSIGN_OR_RETURN(TableRenames renames, PlanRenames(request, tables));
  const bool repeated =
      !request.dry_run() && renames.empty() && !request.tables().empty();
  PARAMO_RETURN_IF_ERROR(CheckJobs(request, jobs, repeated));
  if (!repeated) {
    PARAMO_RETURN_IF_ERROR(CheckNoListedWorkers(request, jobs.listings()));
  }
  if (request.dry_run()) return TableRenames();
  for (const std::string& name : request.remove_jobs()) {
    // It is gone already, or workers have started it anew since the first try.
    jobs.Delete(name).IgnoreError();
  }
  for (const auto& [from, to] : renames) tables.Rename(from, to);
  for (const v1::ManifestJob& saved : request.jobs()) {
    // Only in a repeated request: workers have joined the restored job.
    if (absl::IsFailedPrecondition(jobs.Delete(saved.name()))) continue;
    PARAMO_RETURN_IF_ERROR(RestoreJob(saved, jobs));
  }
  return renames;
}

}  // namespace paramo
