// Decides which of several equivalent serving processes a call tries first, and
// when a slow call is hedged, that is, also sent to the next one.
//
// Source: Dean and Barroso 2013, "The tail at scale": hedged requests, and
// probation for slow servers.
#pragma once

#include <cstddef>
#include <map>
#include <string>
#include <vector>

#include "absl/time/time.h"

namespace paramo::serving {

// Calls of one `kind` should take about equally long. The caller passes the
// time and holds the lock.
class CopyRanking {
 public:
  CopyRanking(size_t count, size_t first_turn);

  // Returns all copies in the order in which a new call should try them. Calls
  // take turns, and copies that have recently failed or been slow come last.
  std::vector<size_t> ChooseOrder(absl::Duration now);
  // A few times the usual latency of the fastest copy.
  absl::Duration SlowAfter(const std::string& kind) const;
  // Allows one hedge that does not help per ten calls, so that hedges cannot
  // double the load of an overloaded group.
  bool TryHedge();

  void ReportReply(size_t copy, const std::string& kind, absl::Duration latency,
                   absl::Duration now);
  // Another copy was asked later and replied first.
  void ReportOvertaken(size_t copy, const std::string& kind,
                       absl::Duration waited, absl::Duration now);
  void ReportFailure(size_t copy, absl::Duration now);

 private:
  struct Copy {
    std::map<std::string, absl::Duration> latency;  // moving average by kind
    absl::Duration avoided_until = -absl::InfiniteDuration();
    absl::Duration probation;  // the length of the last one, which decays
  };

  // Returns the new average.
  absl::Duration Record(size_t copy, const std::string& kind,
                        absl::Duration latency);
  void StartProbation(size_t copy, absl::Duration latency, absl::Duration now);

  std::vector<Copy> copies_;
  size_t turn_;
  int hedge_credit_;
};

}  // namespace paramo::serving
