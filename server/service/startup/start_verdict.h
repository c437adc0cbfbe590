// Decides, without I/O, whether a starting server keeps its incarnation. Rule
// 3.4: that needs proof that no acknowledged record is missing.
#pragma once

#include <cstdint>
#include <set>
#include <string>
#include <vector>

#include "server/store/disk/former_incarnation.h"

namespace paramo {

struct StartEvidence {
  // From the file PARAMO.
  uint64_t incarnation = 0;
  uint64_t continues = 0;
  std::vector<FormerIncarnation> former = {};  // oldest first
  bool stopped_cleanly = false;

  // From the other files.
  bool restored = false;  // the operator has marked the directory as a copy
  bool kept_unsynced_writes = false;
  bool lacks_payloads = false;  // the replay needs a payload that is not logged
  bool log_is_corrupt = false;
  bool has_damaged_shards = false;

  // From the last cluster state.
  bool has_replicated_table = false;
  bool all_tables_are_synced = false;
  std::set<uint64_t> in_sync = {};  // of this server, in any in-sync set
};

struct StartVerdict {
  bool keeps_incarnation = false;
  // For the registration; see RegisterServerRequest.
  uint64_t continues = 0;
  // For the next start, in case this one ends before the registration.
  uint64_t stored_continues = 0;
  std::vector<FormerIncarnation> former = {};  // oldest first
  std::string warning = {};                    // why the incarnation ends
};

// Requires that the log has been synced since the last run. A later loss of
// unsynced writes then cannot affect what a former incarnation has kept.
StartVerdict JudgeStart(const StartEvidence& evidence);

}  // namespace paramo
