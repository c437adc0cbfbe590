#include "server/shard/rounds/round_durability.h"

#include <algorithm>

namespace paramo {
namespace {

bool IsSyncedTable(const TableConfig* config) {
  return config != nullptr && config->durability == Durability::kSynced;
}

bool ArePartlySynced(const ShardTables& tables) {
  return tables.control_level() == Durability::kSynced &&
         std::ranges::any_of(tables.AllWithoutFinishing(),
                             [](const auto& entry) {
                               return !IsSyncedTable(&entry.second->config());
                             });
}

bool HasSyncedRows(const WorkerStep& step, const ShardTables& tables) {
  for (const Contribution& contribution : step.contributions) {
    for (const ContributedRows& part : contribution.parts) {
      if (IsSyncedTable(tables.ConfigOf(part.table))) return true;
    }
  }
  return false;
}

}  // namespace

Durability DurabilityOfClose(const ShardJob& job, const ShardTables& tables) {
  if (!ArePartlySynced(tables)) return tables.control_level();
  const auto round = job.rounds().rounds().find(job.policy().open_round());
  if (round == job.rounds().rounds().end()) return Durability::kWritten;
  for (const auto& [worker, step] : round->second.steps) {
    if (HasSyncedRows(step, tables)) return Durability::kSynced;
  }
  return Durability::kWritten;
}

Durability DurabilityOfEnd(const ShardJob& job, WorkerId worker,
                           WorkerClock clock, const ShardTables& tables) {
  if (!ArePartlySynced(tables)) return tables.control_level();
  const auto round = job.rounds().rounds().find(clock);
  if (round == job.rounds().rounds().end()) return Durability::kWritten;
  const auto step = round->second.steps.find(worker);
  return step != round->second.steps.end() &&
                 HasSyncedRows(step->second, tables)
             ? Durability::kSynced
             : Durability::kWritten;
}

}  // namespace paramo
