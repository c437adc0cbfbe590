// Chooses how much of an index to search, from real queries that are also
// answered exactly. See docs/internals/retrieval.md.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <map>
#include <set>
#include <span>
#include <vector>

#include "common/base/mutex.h"

namespace paramo {

inline constexpr double kRecallTarget = 0.95;

// The distinct queries that are answered exactly before an index is used.
inline constexpr size_t kCalibrationQueries = 64;

// The share of an index's rows among a query's best that the index has found.
struct MeasuredRecall {
  double share = 1;
  size_t rows = 0;
};

// Two moving averages of recall. Ten rows count as one query if queries have
// fewer. Threads: one.
class RecallAverage {
 public:
  void Add(const MeasuredRecall& recall);

  // Over about 64 queries.
  double lasting() const { return lasting_; }
  // Whether about the last 8 queries are below the target.
  bool has_dropped() const { return recent_ < kRecallTarget; }
  // The best estimate of the recall at present.
  double current() const { return has_dropped() ? recent_ : lasting_; }

 private:
  double lasting_ = 1;
  double recent_ = 1;
};

// What the exact answer to one query says about an index.
struct RecallSample {
  uint64_t query_hash = 0;
  std::vector<float> reaches;  // ListIndex::ComputeReach of the best rows
  // Of a search at the tuned reach; 1 if the index was not in use yet.
  MeasuredRecall recall;
  double work = 0;       // of that search, as in ListIndex::Propose
  double scan_work = 0;  // of the exact search, in the same unit
};

// Values of k within a factor of two share their state.
//
// Invariants:
// 1. No setting is calibrated before kCalibrationQueries distinct queries.
// 2. The reach misses at most half of the rows that kRecallTarget allows, in
//    the recent samples.
// 3. If the lasting recall falls below kRecallTarget, calibration restarts.
// 4. The queries after a bad sample are sampled too. These checks never
//    outnumber the usual samples.
// 5. While the recall has dropped, older samples cannot hold the reach down.
//
// Threads: any.
class RecallTuner {
 public:
  struct Setting {
    float reach = 0;
    double work = 0;  // of an average query
    bool is_calibrated = false;
  };

  // Returns the queries to answer exactly and to Record, in ascending order.
  // Shapes: queries [q, dim].
  std::vector<uint32_t> ChooseSamples(size_t k, std::span<const float> queries,
                                      size_t dim);
  void Record(size_t k, const RecallSample& sample);
  Setting setting(size_t k) const;

  static uint64_t HashQuery(std::span<const float> query);

 private:
  // Bin i holds the reaches up to 2^(i / 16), and the last one all others.
  static constexpr size_t kBins = 160;

  struct State {
    Setting setting = {.reach = 1};
    std::set<uint64_t> hashes;              // of the calibration's queries
    std::array<double, kBins> shares = {};  // each sample adds 1 in all
    RecallAverage recall;
    double gap = 4;        // queries from one sample to the next
    double unsampled = 0;  // queries since the last sample
    size_t checks = 0;     // of the next queries, to sample as well
    size_t credit = 0;     // the checks that usual samples have earned
    size_t awaited = 0;    // checks that are chosen and not yet recorded
  };

  // Decides from a sample when to take the next ones.
  static void PlanSamples(const RecallSample& sample, State& state);
  static float ChooseReach(const State& state);

  mutable Mutex mu_;
  std::map<size_t, State> states_ ABSL_GUARDED_BY(mu_);  // by bit width of k
};

}  // namespace paramo
