#include "server/coordinator/dashboard/version_poller.h"

#include <optional>
#include <set>
#include <thread>
#include <utility>

#include "common/base/log.h"
#include "common/base/status.h"
#include "common/clock/clock.h"
#include "common/versions/registry.h"
#include "paramo/v1/monitor.pb.h"

namespace paramo {
namespace {

constexpr absl::Duration kVersionsFresh = absl::Seconds(3);
constexpr absl::Duration kVersionsOverdue = absl::Seconds(10);
constexpr int kVersionsShown = 10;  // besides older ones with an alias

v1::PublishedModels::Model ShowVersionList(const versions::VersionList& list) {
  std::multimap<uint64_t, std::string> aliases;
  for (const auto& [alias, stack] : list.aliases) {
    aliases.emplace(stack.back(), alias);
  }
  v1::PublishedModels::Model model;
  model.set_version_count(static_cast<uint32_t>(list.count()));
  for (auto it = list.versions.rbegin(); it != list.versions.rend(); ++it) {
    const versions::Version& version = it->second;
    auto [alias, end] = aliases.equal_range(it->first);
    if (alias == end && model.versions_size() >= kVersionsShown) continue;
    v1::PublishedModels::Version& shown = *model.add_versions();
    shown.set_number(it->first);
    shown.set_created(static_cast<double>(version.created_unix_ms) / 1000);
    if (version.step) shown.set_step(*version.step);
    shown.set_rows(version.rows);
    shown.set_bytes(version.bytes);
    shown.mutable_metrics()->insert(version.metrics.begin(),
                                    version.metrics.end());
    shown.set_notes(version.notes);
    for (; alias != end; ++alias) shown.add_aliases(alias->second);
  }
  return model;
}

}  // namespace

struct VersionPoller::Source {
  // Guarded by the poller's mutex.
  bool reading = false;
  absl::Duration read_at = -absl::InfiniteDuration();  // when it began or ended
  v1::PublishedModels::Model model;

  std::optional<versions::Registry> registry;  // the thread's
  // It takes the mutex no more once `reading` is false.
  std::jthread thread;
};

VersionPoller::VersionPoller(StoreLocations locations)
    : locations_(std::move(locations)) {}

VersionPoller::~VersionPoller() {
  interrupter_.Interrupt(absl::ZeroDuration());
}

v1::PublishedModels VersionPoller::Poll(const v1::StoredSnapshots& history) {
  const absl::Duration now = SteadyClock().Now();
  v1::PublishedModels published;
  std::set<std::string> urls;
  MutexLock lock(mu_);
  for (const auto& store : history.version_stores()) {
    urls.insert(store.url());
    std::unique_ptr<Source>& entry = sources_[store.url()];
    if (entry == nullptr) entry = std::make_unique<Source>();
    Source& source = *entry;
    if (!source.reading && now - source.read_at >= kVersionsFresh) {
      source.reading = true;
      source.read_at = now;
      source.thread = std::jthread(
          [this, &source, url = store.url()] { Read(url, source); });
    }
    v1::PublishedModels::Model& model = *published.add_models();
    model = source.model;
    model.set_name(store.model());
    model.set_url(store.url());
    if (source.reading && now - source.read_at >= kVersionsOverdue) {
      model.set_error("the store does not respond");
    }
  }
  std::erase_if(sources_, [&](const auto& entry) {
    return !urls.contains(entry.first) && !entry.second->reading;
  });
  return published;
}

void VersionPoller::Read(const std::string& url, Source& source) {
  const auto fetch = [&]() -> absl::StatusOr<versions::VersionList> {
    if (!source.registry) {
      const auto open = [allowed = locations_, url] {
        return OpenAllowedStore(allowed, url);
      };
      PARAMO_ASSIGN_OR_RETURN(auto store, interrupter_.Open(open));
      source.registry.emplace(std::move(store));
    }
    return source.registry->FetchRecent();
  };
  const absl::StatusOr<versions::VersionList> list = fetch();
  MutexLock lock(mu_);
  if (list.ok()) {
    source.model = ShowVersionList(*list);
  } else {
    source.model.set_error(Printable(list.status().message(), 1024));
  }
  source.reading = false;
  source.read_at = SteadyClock().Now();
}

}  // namespace paramo
