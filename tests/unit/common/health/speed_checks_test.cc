#include "common/health/speed_checks.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <cmath>
#include <random>

#include "common/health/latency.h"
#include "tests/unit/common/health/observed_cluster.h"

namespace paramo::health {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;

// Every probe, link and disk takes a millisecond until a test changes it.
struct TimedCluster : ObservedCluster {
  explicit TimedCluster(uint32_t servers) : ObservedCluster(servers) {
    SetAll([] { return 0.001; });
  }

  template <typename Seconds>
  void SetAll(Seconds seconds) {
    for (const v1::Server& from : state.servers()) {
      probe(from.id()) = seconds();
      disk(from.id()) = seconds();
      for (const v1::Server& to : state.servers()) {
        if (to.id() != from.id()) link(from.id(), to.id()) = seconds();
      }
    }
  }

  double& probe(uint32_t id) {
    return seen.processes[0].metrics[ProbeMetric(id)];
  }
  double& disk(uint32_t id) {
    return seen.processes[id].metrics["paramo_disk_seconds"];
  }
  double& link(uint32_t from, uint32_t to) {
    return seen.processes[from]
        .metrics[absl::StrCat("paramo_link_seconds{server=\"", to, "\"}")];
  }

  Names Slow() const {
    Names found;
    for (const auto check : {ServerSpeed, LinkSpeed, DiskSpeed}) {
      const Result result = check(seen);
      if (result && result->verdict != Verdict::kGood) {
        found.push_back(result->found);
      }
    }
    return found;
  }
};

TEST(SpeedChecks, ASlowServerIsNamedWithoutItsLinks) {
  for (const uint32_t servers : {2, 3, 8}) {
    TimedCluster cluster(servers);
    cluster.probe(1) = 0.1;
    for (uint32_t peer = 2; peer <= servers; ++peer) {
      cluster.link(1, peer) = cluster.link(peer, 1) = 0.1;
    }
    EXPECT_THAT(cluster.Slow(),
                ElementsAre("slow to answer: server 1 (s1) takes 100 ms "
                            "against 1.0 ms from the coordinator"));
  }
}

TEST(SpeedChecks, ASlowLinkIsNamedOnce) {
  for (const uint32_t servers : {2, 3, 8}) {
    TimedCluster cluster(servers);
    cluster.link(1, 2) = cluster.link(2, 1) = 0.1;
    EXPECT_THAT(cluster.Slow(),
                ElementsAre("slow links: server 1 (s1) to server 2 (s2) takes "
                            "100 ms against 1.0 ms"));
  }
}

TEST(SpeedChecks, AClientsOwnRoundTripsCount) {
  TimedCluster cluster(2);
  cluster.seen.processes.push_back(
      {.role = Process::kClient,
       .address = "this client",
       .metrics = {{ProbeMetric(1), 0.002}, {ProbeMetric(2), 0.1}}});
  EXPECT_THAT(cluster.Slow(),
              ElementsAre("slow to answer: server 2 (s2) takes 100 ms against "
                          "2.0 ms from this client"));
  cluster.probe(1) = cluster.probe(2) = 0.03;  // both are busy
  EXPECT_THAT(cluster.Slow(), IsEmpty());
  cluster.seen.processes[0].metrics = {{"paramo_coordinator_state_version", 1},
                                       {"paramo_probe_seconds", NAN}};
  EXPECT_THAT(cluster.Slow(), IsEmpty());  // they may be
}

TEST(SpeedChecks, ServersThatAreDownOrReportNothingAreNotCompared) {
  TimedCluster cluster(3);
  cluster.SetAll([] { return 0.2; });
  cluster.seen.processes[1].metrics.clear();  // it did not answer
  cluster.probe(3) = cluster.disk(3) = cluster.link(2, 3) = 5;
  cluster.server(3).set_status(v1::SERVER_STATUS_DOWN);
  EXPECT_THAT(cluster.Slow(), IsEmpty());
}

// Each process is up to three times as loaded as another. Its round trips have
// a long tail, and in one second of ten it stands still for half a second.
TEST(SpeedChecks, NoisyEvenLoadIsQuiet) {
  std::mt19937 random(1);
  std::uniform_real_distribution<double> uniform;
  std::exponential_distribution<double> tail;
  for (int run = 0; run < 120; ++run) {
    const double load_seconds = 0.0005 * (1 << run % 10);
    TimedCluster cluster(2 + run % 4);
    cluster.SetAll([&] {
      const double mean = load_seconds * (1 + 2 * uniform(random));
      LatencyWindow window;
      for (int i = 0; i < 200; ++i) {
        const double pause = i / 20 == run % 10 ? 0.5 : 0;
        window.Add(absl::Milliseconds(50 * i),
                   absl::Seconds(mean * tail(random) + pause), 1, 0);
      }
      return window.ComputeSeconds(absl::Seconds(10));
    });
    EXPECT_THAT(cluster.Slow(), IsEmpty()) << "run " << run;
  }
}

}  // namespace
}  // namespace paramo::health
