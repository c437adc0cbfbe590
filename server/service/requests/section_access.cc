#include "server/service/requests/section_access.h"

#include <tuple>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/snapshot/manifest.h"
#include "common/tls/permissions.h"
#include "common/wire/bundle.h"

namespace paramo {
namespace {

absl::Status CheckTable(const tls::Identity& caller, const ListedPart& part,
                        const ClusterView& view) {
  const auto& [entry, table] = part;
  if (table != nullptr) {
    // The servers fill the staging tables of a copy.
    if (caller.role == tls::kNode && IsStagingTableName(table->name)) {
      return absl::OkStatus();
    }
    return caller.CheckName(table->name);
  }
  // The section must not reach its shard, which may already know the table.
  const bool newer = entry.table_version > 0 && entry.table > view.newest_table;
  return {newer ? absl::StatusCode::kAborted : absl::StatusCode::kNotFound,
          absl::StrCat("no table with id ", entry.table)};
}

absl::Status CheckOneSection(const tls::Identity& caller,
                             const wire::SectionView& section,
                             const SectionDirectory& directory,
                             const ClusterView& view) {
  const wire::SectionHeader& header = section.header;
  if (header.session != kNoSession) {
    PARAMO_RETURN_IF_ERROR(caller.CheckSession(header.session));
  }
  // A section without keys touches no row. Clients send one to end a step, and
  // to use up the sequence number of a denied push.
  if (section.keys.size == 0) return absl::OkStatus();
  for (const ListedPart& part : directory.parts) {
    PARAMO_RETURN_IF_ERROR(CheckTable(caller, part, view));
  }
  return directory.status;
}

}  // namespace

absl::Status CheckSectionAccess(const tls::Identity& caller,
                                const wire::RequestView& request,
                                const RequestDirectory& directory,
                                const ClusterView& view) {
  if (!caller.authenticated()) return absl::OkStatus();
  for (const auto& [sections, directories, method] :
       {std::tuple(&request.push, directory.pushes(), "paramo.v1.Data/Push"),
        std::tuple(&request.pull, directory.pulls(), "paramo.v1.Data/Pull")}) {
    if (sections->empty()) continue;
    PARAMO_RETURN_IF_ERROR(tls::CheckMethod(caller, method));
    for (size_t i = 0; i < sections->size(); ++i) {
      PARAMO_RETURN_IF_ERROR(
          CheckOneSection(caller, (*sections)[i], directories[i], view));
    }
  }
  return absl::OkStatus();
}

}  // namespace paramo
