// Service Admin, as far as it concerns a coordinator: Stats.
#include <grpcpp/grpcpp.h>
#include <unistd.h>

#include "common/base/build.h"
#include "common/clock/clock.h"
#include "paramo/v1/admin.grpc.pb.h"
#include "server/coordinator/service.h"

namespace paramo {
namespace {

class StatsService final : public v1::Admin::CallbackService {
 public:
  StatsService(const MetricsRegistry& metrics, health::Troubles& troubles)
      : metrics_(metrics), troubles_(troubles), started_(SteadyClock().Now()) {}

  grpc::ServerUnaryReactor* Stats(grpc::CallbackServerContext* context,
                                  const v1::StatsRequest*,
                                  v1::StatsReply* reply) override {
    reply->set_build(kBuild);
    reply->set_pid(getpid());
    reply->set_uptime_s(absl::ToDoubleSeconds(SteadyClock().Now() - started_));
    for (const MetricSample& sample : metrics_.Collect()) {
      v1::Metric* metric = reply->add_metrics();
      metric->set_name(sample.name);
      metric->set_labels(sample.labels);
      metric->set_value(sample.value);
    }
    health::AddTroubles(troubles_.Update(), *reply);
    grpc::ServerUnaryReactor* reactor = context->DefaultReactor();
    reactor->Finish(grpc::Status::OK);
    return reactor;
  }

 private:
  const MetricsRegistry& metrics_;
  health::Troubles& troubles_;
  const absl::Duration started_;
};

}  // namespace

std::unique_ptr<grpc::Service> MakeStatsService(const MetricsRegistry& metrics,
                                                health::Troubles& troubles) {
  return std::make_unique<StatsService>(metrics, troubles);
}

}  // namespace paramo
