// What a schedule does after each snapshot: verification, then retention.
#pragma once

#include <functional>

#include "common/clock/calendar.h"
#include "common/clock/clock.h"
#include "common/snapshot/lineage.h"
#include "server/coordinator/snapshots/schedules.h"
#include "server/coordinator/snapshots/scrubber.h"

namespace paramo {

struct UpkeepContext {
  const v1::ScheduleStatus& schedule;
  const Lineage& lineage;
  BlobStore& store;
  Scrubber& scrubber;
  const Clock& clock;
  const Calendar& calendar;
  // Whether another snapshot waits for this run.
  std::function<bool()> is_awaited;
};

// Verifies the snapshots that the schedule made in this lineage, and deletes
// those that are older than the newest `keep` intact and unpinned ones, except
// the last one with a model that those are missing. Adds its findings to `run`,
// whose snapshot is committed: damage, snapshots that have vanished, and tables
// that leave the backup. Blocks.
void RunUpkeep(const UpkeepContext& context, Schedules::Run& run);

}  // namespace paramo
