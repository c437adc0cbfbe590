// A bench of `paramo bench`. To add one: a file like wire.cc, its function
// below, its lines in bench_main.cc.
#pragma once

#include <memory>

#include "absl/status/status.h"
#include "common/config/config.h"
#include "tests/bench/lab.h"
#include "tests/bench/plan.h"

namespace paramo::bench {

class Bench {
 public:
  virtual ~Bench() = default;
  // Its own flags, beside those that all benches have.
  virtual void Declare(Config&) {}
  // False if Prepare does all the measuring (Plan::AddMeasured).
  virtual bool HasRounds() const { return true; }
  // Starts what it measures and says what is compared. `smoke`: so little that
  // it takes a second, to see that it works.
  virtual absl::Status Prepare(Lab& lab, Plan& plan, bool smoke) = 0;
};

std::unique_ptr<Bench> MakeFloors();
std::unique_ptr<Bench> MakeWire();
std::unique_ptr<Bench> MakeRowsBench();
std::unique_ptr<Bench> MakeLatency();
std::unique_ptr<Bench> MakeOverload();
std::unique_ptr<Bench> MakeStore();
std::unique_ptr<Bench> MakeScale();
std::unique_ptr<Bench> MakeSnapshotBench();
std::unique_ptr<Bench> MakeAllReduceBench();
std::unique_ptr<Bench> MakeLargeBench();

// The main function of a child of that bench. `args`: ADDRESS SIZE RANK.
int RunRingRank(const std::vector<std::string>& args);

}  // namespace paramo::bench
