#include "common/health/table_use.h"

#include <algorithm>
#include <string>

#include "absl/strings/str_cat.h"

namespace paramo::health {

TableUse SumTableUse(uint32_t table, const std::vector<Process>& processes) {
  const auto sum = [&](const char* name) {
    const std::string metric = absl::StrCat(name, "{table_id=\"", table, "\"}");
    uint64_t total = 0;
    for (const Process& process : processes) {
      const double value = MetricOf(process, metric);
      if (value > 0 && value < 0x1p64) total += static_cast<uint64_t>(value);
    }
    return total;
  };
  TableUse use;
  use.memory_bytes = sum("paramo_table_memory_bytes");
  use.resident_rows = sum("paramo_table_resident_rows");
  use.evicted_rows = sum("paramo_table_evicted_rows");
  use.bytes_per_second = sum("paramo_table_traffic_bytes_per_second");
  if (const uint64_t keys = sum("paramo_table_recent_keys")) {
    const uint64_t reads = std::min(keys, sum("paramo_table_recent_reads"));
    use.hit_rate =
        static_cast<double>(keys - reads) / static_cast<double>(keys);
  }
  return use;
}

}  // namespace paramo::health
