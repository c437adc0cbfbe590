#include "server/federated/site_pool.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/federated/limits.h"
#include "paramo/v1/federated.pb.h"

namespace paramo::federated {

absl::Status SitePool::Hear(const v1::SiteId& site, absl::Duration now) {
  if (sites_.size() >= kSitesMax && !sites_.contains(site.name())) {
    return absl::ResourceExhaustedError(
        absl::StrCat("a federation has at most ", kSitesMax, " sites"));
  }
  Entry& entry = sites_[site.name()];
  if (site.incarnation() == entry.previous) {
    return absl::AlreadyExistsError(
        absl::StrCat("another process has joined as site ", site.name(),
                     "; give each site its own name or certificate"));
  }
  if (site.incarnation() != entry.incarnation) {
    if (entry.incarnation != 0) entry.previous = entry.incarnation;
    entry.incarnation = site.incarnation();
    entry.busy = false;
  }
  entry.heard = now;
  return absl::OkStatus();
}

void SitePool::Leave(const v1::SiteId& site) {
  Entry& entry = sites_.at(site.name());
  entry.previous = std::exchange(entry.incarnation, 0);
}

void SitePool::Expire(absl::Duration now) {
  const absl::Duration oldest = now - kSiteTimeout;
  std::erase_if(sites_,
                [&](const auto& site) { return site.second.heard < oldest; });
}

void SitePool::SetBusy(const v1::SiteId& site, bool busy) {
  sites_.at(site.name()).busy = busy;
}

void SitePool::SetEmpty(const v1::SiteId& site, bool empty) {
  sites_.at(site.name()).empty = empty;
}

bool SitePool::IsGone(const v1::SiteId& site, absl::Duration now) const {
  const auto found = sites_.find(site.name());
  if (found == sites_.end()) return now > kSiteTimeout;
  return found->second.incarnation != site.incarnation();
}

size_t SitePool::CountConnected() const {
  return std::count_if(sites_.begin(), sites_.end(), [](const auto& site) {
    return site.second.incarnation != 0;
  });
}

size_t SitePool::CountAvailable() const {
  return std::count_if(sites_.begin(), sites_.end(), [](const auto& site) {
    return site.second.available();
  });
}

size_t SitePool::CountEmpty() const {
  return std::count_if(sites_.begin(), sites_.end(), [](const auto& site) {
    return site.second.incarnation != 0 && site.second.empty;
  });
}

std::vector<v1::SiteId> SitePool::Sample(double rate, size_t count_max,
                                         const std::string& seed) const {
  std::multimap<double, std::string> lots;
  for (const auto& [name, entry] : sites_) {
    if (!entry.available()) continue;
    lots.emplace(KeyStream(DeriveKey(seed, name)).Uniform(), name);
  }
  std::vector<v1::SiteId> cohort;
  for (const auto& [lot, name] : lots) {
    if (lot >= rate || cohort.size() == count_max) break;
    v1::SiteId& site = cohort.emplace_back();
    site.set_name(name);
    site.set_incarnation(sites_.at(name).incarnation);
  }
  return cohort;
}

}  // namespace paramo::federated
