// Tracks which sites are connected, and samples cohorts from them. Nothing here
// is stored: after a failover, the sites' heartbeats rebuild it.
#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "common/federated/crypto.h"

namespace paramo::v1 {
class SiteId;
}

namespace paramo::federated {

class SitePool {
 public:
  // A new incarnation replaces the previous one of the same name.
  // Errors: ALREADY_EXISTS      this incarnation was replaced, or has left
  //         RESOURCE_EXHAUSTED  kSitesMax others are connected
  absl::Status Hear(const v1::SiteId& site, absl::Duration now);
  void Expire(absl::Duration now);

  // These three require a successful Hear.
  void Leave(const v1::SiteId& site);
  // A site is busy, and not sampled, from receiving a task until it responds.
  void SetBusy(const v1::SiteId& site, bool busy);
  // A site without data is never sampled.
  void SetEmpty(const v1::SiteId& site, bool empty);

  // Whether the site has left, was replaced, or has timed out. An unknown site
  // counts as heard at time 0.
  bool IsGone(const v1::SiteId& site, absl::Duration now) const;
  size_t CountConnected() const;
  size_t CountAvailable() const;
  size_t CountEmpty() const;

  // Takes each available site with probability `rate`, and returns at most
  // `count_max` of them in random order. The generator is cryptographic. A
  // site's lot depends only on `seed` and its name.
  std::vector<v1::SiteId> Sample(
      double rate, size_t count_max,
      const std::string& seed = RandomSecret()) const;

 private:
  struct Entry {
    uint64_t incarnation = 0;  // 0 after it has left
    uint64_t previous = 0;
    absl::Duration heard;
    bool busy = false;
    bool empty = false;

    bool available() const { return incarnation != 0 && !busy && !empty; }
  };

  std::map<std::string, Entry> sites_;
};

}  // namespace paramo::federated
