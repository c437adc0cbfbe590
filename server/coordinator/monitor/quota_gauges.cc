#include "server/coordinator/monitor/quota_gauges.h"

#include <map>
#include <utility>

#include "paramo/v1/monitor.pb.h"

namespace paramo {

QuotaGauges::QuotaGauges(MetricsRegistry& metrics)
    : stored_(metrics, "paramo_quota_stored_bytes",
              "Bytes of the rows of a prefix, in one replica of each shard."),
      stored_limit_(metrics, "paramo_quota_stored_limit_bytes",
                    "The quota of stored bytes of a prefix."),
      traffic_(metrics, "paramo_quota_traffic_bytes_per_second",
               "Recent rate of the pulls and pushes of a prefix."),
      traffic_limit_(metrics, "paramo_quota_traffic_limit_bytes_per_second",
                     "The quota of traffic of a prefix."),
      wait_(metrics, "paramo_quota_wait_seconds",
            "Longest recent wait of a request for its quota of traffic.") {}

void QuotaGauges::Set(const v1::Overview& sample) {
  std::map<MetricLabels, double> stored, stored_limit, traffic, traffic_limit,
      wait;
  for (const v1::QuotaUse& use : sample.quotas()) {
    const v1::Quota& quota = use.quota();
    const MetricLabels labels = {{"prefix", quota.prefix()}};
    stored[labels] = static_cast<double>(use.stored_bytes());
    traffic[labels] = use.bytes_per_second();
    wait[labels] = use.wait_seconds();
    if (quota.stored_bytes() > 0) {
      stored_limit[labels] = static_cast<double>(quota.stored_bytes());
    }
    if (quota.bytes_per_second() > 0) {
      traffic_limit[labels] = static_cast<double>(quota.bytes_per_second());
    }
  }
  stored_.Set(std::move(stored));
  stored_limit_.Set(std::move(stored_limit));
  traffic_.Set(std::move(traffic));
  traffic_limit_.Set(std::move(traffic_limit));
  wait_.Set(std::move(wait));
}

}  // namespace paramo
