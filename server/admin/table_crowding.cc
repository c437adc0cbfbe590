#include "server/admin/table_crowding.h"

namespace paramo {
namespace {

// Other tables suffer if more than this share of their keys needs a read.
constexpr double kMissRateMax = 0.1;

// The table that leads in one respect, and the sums of the rest.
struct Ranking {
  TableId id = 0;
  ServerLoad::Table first;
  ServerLoad::Table others_in_use;
  double share = 0;
};

Ranking Rank(const ServerLoad& load, double ServerLoad::Table::* amount) {
  Ranking ranking;
  double total = 0;
  for (const auto& [id, table] : load.tables) {
    total += table.*amount;
    if (ranking.id != 0 && table.*amount <= ranking.first.*amount) continue;
    ranking.id = id;
    ranking.first = table;
  }
  if (total > 0) ranking.share = ranking.first.*amount / total;
  for (const auto& [id, table] : load.tables) {
    const bool is_related =
        id == ranking.id ||
        (table.model != 0 && table.model == ranking.first.model);
    if (is_related || table.bytes_per_second == 0) continue;
    ranking.others_in_use.size_bytes += table.size_bytes;
    ranking.others_in_use.bytes_per_second += table.bytes_per_second;
    ranking.others_in_use.keys += table.keys;
    ranking.others_in_use.reads += table.reads;
  }
  return ranking;
}

Crowding CrowdingOf(const Ranking& ranking, bool is_under_pressure) {
  const bool crowds = is_under_pressure && ranking.share > 0.5 &&
                      ranking.others_in_use.bytes_per_second > 0;
  return {ranking.id, crowds ? ranking.share : 0};
}

}  // namespace

// The longest name counts, because the model "a.b" is no part of the model "a".
void AssignModels(const std::map<std::string, TableId>& ids, ServerLoad& load) {
  for (const auto& [name, id] : ids) {
    for (size_t dot = name.find('.'); dot != std::string::npos;
         dot = name.find('.', dot + 1)) {
      const auto records = ids.find(name.substr(0, dot) + ".model");
      if (records != ids.end()) load.tables[id].model = records->second;
    }
  }
}

// A table that is larger than memory is normal. It harms the others if its
// evictions hold back their pushes, or if it evicts tables that would fit.
Crowding FindMemoryCrowding(const ServerLoad& load) {
  const Ranking ranking = Rank(load, &ServerLoad::Table::size_bytes);
  const ServerLoad::Table& others = ranking.others_in_use;
  const bool holds_back =
      load.is_throttled && ranking.first.bytes_per_second > 0;
  const bool evicts = others.size_bytes < load.memory_bytes &&
                      others.reads > kMissRateMax * others.keys;
  return CrowdingOf(ranking, load.is_memory_full && (holds_back || evicts));
}

Crowding FindTrafficCrowding(const ServerLoad& load) {
  return CrowdingOf(Rank(load, &ServerLoad::Table::bytes_per_second),
                    load.is_throttled);
}

}  // namespace paramo
