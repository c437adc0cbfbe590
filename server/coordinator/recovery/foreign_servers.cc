#include "server/coordinator/recovery/foreign_servers.h"

#include "common/base/log.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"
#include "server/coordinator/validate.h"

namespace paramo {

void ForeignServers::NoteRefused(const v1::RegisterServerRequest& request,
                                 absl::Duration now) {
  const std::string& address = request.address();
  if (!ValidateAddress("address", address).ok()) return;
  std::erase_if(refusals_, [now](const auto& entry) {
    return now - entry.second.at >= kLinger;
  });
  const int tables = request.last_state().tables_size();
  if (!refusals_.contains(address)) {
    if (refusals_.size() >= kEntriesMax) return;
    LogError(
        "refused the server at %s, which belongs to cluster %016x with %d "
        "tables; see `paramo doctor`",
        Printable(address), request.cluster_id(), tables);
  }
  refusals_[address] = {.name = request.name(), .tables = tables, .at = now};
}

void ForeignServers::NoteRegistered(const v1::RegisterServerRequest& request) {
  std::erase_if(refusals_, [&](const auto& entry) {
    const auto& [address, refusal] = entry;
    return address == request.address() ||
           (!refusal.name.empty() && refusal.name == request.name());
  });
}

std::map<std::string, int> ForeignServers::ListRecent(
    absl::Duration now) const {
  std::map<std::string, int> tables;
  for (const auto& [address, refusal] : refusals_) {
    if (now - refusal.at < kLinger) tables[address] = refusal.tables;
  }
  return tables;
}

}  // namespace paramo
