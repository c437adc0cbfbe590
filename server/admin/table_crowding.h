// Decides whether one table takes a server's memory or traffic at the expense
// of the others (docs/internals/health.md).
#pragma once

#include <cstdint>
#include <map>
#include <string>

#include "common/base/ids.h"

namespace paramo {

// What a server has done in the last few seconds.
struct ServerLoad {
  struct Table {
    double size_bytes = 0;  // the memory that it would take if there were room
    double bytes_per_second = 0;  // of the rows pulled and pushed
    double keys = 0;              // these two are as in HitCounts
    double reads = 0;
    TableId model = 0;  // the table of its model's records, if it has a model
  };

  std::map<TableId, Table> tables;
  double memory_bytes = 0;  // for rows
  bool is_memory_full = false;
  bool is_throttled = false;  // it delays pushes or refuses requests
};

struct Crowding {
  TableId table = 0;  // the largest or busiest one; 0 if there are no tables
  // Its share of all tables, or 0 unless other tables suffer from it.
  double share = 0;
};

// Sets the `model` of each table from the tables' names. Tables of one model do
// not crowd each other out, because one job waits for all of them.
void AssignModels(const std::map<std::string, TableId>& ids, ServerLoad& load);

Crowding FindMemoryCrowding(const ServerLoad& load);
Crowding FindTrafficCrowding(const ServerLoad& load);

}  // namespace paramo
