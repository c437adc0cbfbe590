// The durability of a job's records that carry no rows (rule 5.6). Every model
// has a `synced` table of records, which must not make its steps wait for the
// disk. Both functions see only the pushes that are applied.
#pragma once

#include "server/shard/shard_job.h"

namespace paramo {

// Returns the durability of the record that closes the open round.
Durability DurabilityOfClose(const ShardJob& job, const ShardTables& tables);

// Returns the durability of an empty push that ends the worker's step `clock`.
Durability DurabilityOfEnd(const ShardJob& job, WorkerId worker,
                           WorkerClock clock, const ShardTables& tables);

}  // namespace paramo
