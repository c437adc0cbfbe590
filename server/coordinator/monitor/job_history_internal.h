// A job's loss and throughput over time, from its workers' heartbeats.
#pragma once

#include <map>
#include <vector>

#include "paramo/v1/monitor.pb.h"

namespace paramo {

// Covers the whole run in bounded memory: when it is full, neighbouring points
// are merged. Times are Unix seconds. Threads: one.
class JobHistory {
 public:
  static constexpr size_t kPointsMax = 512;

  void Observe(const v1::JobReport& job, double now);
  void Fill(v1::Overview& overview) const;

 private:
  // Of one rank, between its last two reports that differed.
  struct Pace {
    uint64_t examples = 0;
    double at = 0;
    double seconds = 0;
    double rate = 0;
  };
  struct Sums {
    void Add(const Sums& other);

    int samples = 0;
    double time = 0;
    int rates = 0;
    double rate = 0;
    int losses = 0;
    double loss = 0;
  };

  void Advance(const v1::WorkerReport& worker, double now, Sums& sample);
  void Append(const Sums& sample);

  std::map<uint32_t, Pace> paces_;
  std::vector<Sums> points_;
  int samples_per_point_ = 1;
};

}  // namespace paramo
