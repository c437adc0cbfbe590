#include "tests/chaos/health_watch.h"

#include <algorithm>

#include "absl/strings/str_split.h"
#include "client/cli/cluster_health.h"
#include "client/core/control/control.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::chaos {
namespace {

constexpr absl::Duration kSampleEvery = absl::Milliseconds(500);
constexpr absl::Duration kSampleTimeout = absl::Seconds(1);

bool FetchIsHealthy(client::Control& control) {
  const auto state = control.State(kSampleTimeout);
  if (!state.ok()) return false;
  const cli::ClusterHealth found =
      cli::FetchHealth(control, **state, kSampleTimeout);
  return health::WorstVerdict(found.findings) == health::Verdict::kGood;
}

}  // namespace

HealthWatch::HealthWatch(const std::string& addresses)
    : thread_([this, addresses] { Poll(addresses); }) {}

HealthWatch::~HealthWatch() {
  stopping_.Notify();
  thread_.join();
}

std::vector<HealthSample> HealthWatch::Samples(int64_t from_ns) const {
  MutexLock lock(mu_);
  return {
      std::ranges::lower_bound(samples_, from_ns, {}, &HealthSample::begin_ns),
      samples_.end()};
}

void HealthWatch::Poll(const std::string& addresses) {
  // One client for all samples, because each new connection delays a proxy.
  client::Control control(absl::StrSplit(addresses, ','));
  do {
    HealthSample sample;
    sample.begin_ns = MonotonicNanos();
    sample.ok = FetchIsHealthy(control);
    sample.end_ns = MonotonicNanos();
    MutexLock lock(mu_);
    samples_.push_back(sample);
  } while (!stopping_.WaitForNotificationWithTimeout(kSampleEvery));
}

}  // namespace paramo::chaos
