#include "server/service/section_access.h"

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/tls/permissions.h"

namespace paramo {
namespace {

absl::Status CheckOneSection(const tls::Identity& caller,
                             const wire::SectionView& section,
                             const ClusterView& view) {
  const wire::SectionHeader& header = section.header;
  if (header.session != kNoSession) {
    PARAMO_RETURN_IF_ERROR(caller.CheckSession(header.session));
  }
  // A section without keys touches no row. Clients send one to end a step, and
  // to use up the sequence number of a denied push.
  if (section.keys.size == 0 && !section.list) {
    return absl::OkStatus();
  }
  if (const TableConfig* table = view.FindTable(header.table)) {
    return caller.CheckName(table->name);
  }
  // The section must not reach its shard, which may already know the table.
  const bool newer =
      header.table_version > 0 && header.table > view.newest_table;
  return {newer ? absl::StatusCode::kAborted : absl::StatusCode::kNotFound,
          absl::StrCat("no table with id ", header.table)};
}

}  // namespace

absl::Status CheckSectionAccess(const tls::Identity& caller,
                                const wire::RequestView& request,
                                const ClusterView& view) {
  if (!caller.authenticated()) return absl::OkStatus();
  for (const auto& [sections, method] :
       {std::pair(&request.push, "paramo.v1.Data/Push"),
        std::pair(&request.pull, "paramo.v1.Data/Pull")}) {
    if (sections->empty()) continue;
    PARAMO_RETURN_IF_ERROR(tls::CheckMethod(caller, method));
    for (const wire::SectionView& section : *sections) {
      PARAMO_RETURN_IF_ERROR(CheckOneSection(caller, section, view));
    }
  }
  return absl::OkStatus();
}

}  // namespace paramo
