#include "server/serving/scoring/column_metrics.h"

#include <span>

#include "common/text/unicode.h"

namespace paramo::serving {

void ColumnMetrics::Record(const std::vector<std::string>& names,
                           std::span<const scoring::ValueCounts> counts) {
  const MutexLock lock(mu_);
  for (size_t field = 0; field < names.size(); ++field) {
    const Counters counters = FindCounters(names[field]);
    counters.values.Add(counts[field].values);
    counters.missing.Add(counts[field].missing);
    counters.unseen.Add(counts[field].unseen);
    counters.far.Add(counts[field].far);
  }
}

ColumnMetrics::Counters ColumnMetrics::FindCounters(const std::string& name) {
  auto found = columns_.find(name);
  const bool is_full = columns_.size() >= kColumnsMax;
  if (found == columns_.end() && is_full) found = columns_.find("");
  if (found != columns_.end()) return found->second;
  const Counters added =
      AddCounters(is_full ? "(other)" : Readable(name, kLabelBytesMax));
  columns_.emplace(is_full ? "" : name, added);
  return added;
}

ColumnMetrics::Counters ColumnMetrics::AddCounters(
    const std::string& label) const {
  const auto add = [&](const char* name, const char* help) -> Counter& {
    return registry_.AddCounter(name, help, {{"column", label}});
  };
  return {add("paramo_serve_column_values_total",
              "Scored values of a column, including the missing ones."),
          add("paramo_serve_column_missing_total",
              "Cells of a column that had no value."),
          add("paramo_serve_column_unseen_total",
              "Values of a column whose key had no row."),
          add("paramo_serve_column_far_total",
              "Numbers of a column that were far outside the training range.")};
}

}  // namespace paramo::serving
