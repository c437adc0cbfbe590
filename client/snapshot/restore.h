// A restore whose caller renames the tables afterwards.
#pragma once

#include <string>
#include <vector>

#include "client/snapshot/erased_rows.h"
#include "paramo/snapshot.h"

namespace paramo::client {

// Like RestoreSnapshot, but also leaves out the rows that were erased under the
// tables' final names. Adds to `warnings` if erased keys may be missing.
Result<SnapshotInfo> RestoreForRenaming(Cluster& cluster,
                                        const std::string& name,
                                        const std::string& url,
                                        const RestoreOptions& options,
                                        const FinalNames& final_names,
                                        std::vector<std::string>& warnings);

}  // namespace paramo::client
