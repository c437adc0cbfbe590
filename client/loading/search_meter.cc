#include "client/loading/search_meter.h"

namespace paramo::serving {
namespace {

Counter& AddQueryCounter(MetricsRegistry& metrics, const std::string& table,
                         const char* search) {
  return metrics.AddCounter(
      "paramo_serve_search_queries_total",
      "Queries that asked for an approximate search, by the search they got.",
      {{"table", table}, {"search", search}});
}

}  // namespace

SearchMeter::SearchMeter(const std::string& table, MetricsRegistry& metrics)
    : indexed_(AddQueryCounter(metrics, table, "index")),
      exact_(AddQueryCounter(metrics, table, "exact")),
      recall_gauge_(metrics.AddGaugeFunction(
          "paramo_serve_search_recall",
          "Recall at the default effort, measured on recent sampled queries.",
          {{"table", table}},
          [this] {
            const MutexLock lock(mu_);
            return recall_.current();
          })),
      target_gauge_(metrics.AddGaugeFunction(
          "paramo_serve_search_recall_target",
          "The recall below which the process searches harder.",
          {{"table", table}}, [] { return kRecallTarget; })) {}

void SearchMeter::Record(const Retrieved& result) {
  indexed_.Add(result.indexed_queries);
  exact_.Add(result.best.size() - result.indexed_queries);
  if (result.recalls.empty()) return;
  const MutexLock lock(mu_);
  for (const MeasuredRecall& recall : result.recalls) recall_.Add(recall);
}

}  // namespace paramo::serving
