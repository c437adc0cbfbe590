#include "common/store/runs/run_lookup.h"

#include <algorithm>
#include <array>
#include <cstdint>
#include <span>
#include <utility>
#include <vector>

#include "common/base/slice.h"
#include "common/base/status.h"
#include "common/store/pages/page.h"
#include "common/store/runs/record.h"

namespace paramo {
namespace {

// Bounds the scratch memory at about 200 KiB.
constexpr size_t kLookupsTogether = 4096;

// A page that may have the key of a lookup.
struct Probe {
  const Run* run;
  uint32_t page;  // within the run
  size_t lookup;

  std::pair<uintptr_t, uint32_t> place() const {
    return {reinterpret_cast<uintptr_t>(run), page};
  }
};

// Returns the newest of `runs` whose filter accepts the key, or null.
const Run* NewestAccepting(std::span<const Run> runs, Key key) {
  const uint64_t hash = KeyFilter::HashOf(key);
  for (size_t i = runs.size(); i-- > 0;) {
    if (runs[i].MayContain(hash)) return &runs[i];
  }
  return nullptr;
}

// Probes the newest of `runs` that may have the key, if there is one.
void AddProbe(std::span<const Run> runs, Key key, size_t lookup,
              std::vector<Probe>& probes) {
  while (const Run* run = NewestAccepting(runs, key)) {
    const uint32_t pages = run->PagesUpTo(key);
    if (pages > 0) return probes.push_back({run, pages - 1, lookup});
    runs = runs.first(run - runs.data());
  }
}

// AddProbe for lookups [begin, end). Each level of the indexes has its own loop
// over a few keys, so that their cache misses overlap.
std::vector<Probe> FirstProbes(std::span<const KeyLookup> lookups, size_t begin,
                               size_t end) {
  constexpr size_t kGroup = 32;
  std::vector<Probe> probes;
  probes.reserve(end - begin);
  for (; begin < end; begin += kGroup) {
    const auto group = SliceUpTo(lookups.first(end), begin, kGroup);
    const Run* fetched = nullptr;
    for (const KeyLookup& next :
         SliceUpTo(lookups, begin + group.size(), kGroup)) {
      if (std::exchange(fetched, next.runs.data()) == next.runs.data())
        continue;
      for (const Run& run : next.runs) __builtin_prefetch(&run.filter);
    }
    for (const auto& [runs, key] : group) PrefetchFilters(runs, key);
    std::array<const Run*, kGroup> newest{};
    for (size_t i = 0; i < group.size(); ++i) {
      newest[i] = NewestAccepting(group[i].runs, group[i].key);
      if (newest[i] == nullptr) continue;
      // The first three steps of the binary search.
      const std::span<const Key> keys = newest[i]->FirstKeys();
      for (size_t eighth = 1; eighth < 8; ++eighth) {
        __builtin_prefetch(keys.data() + keys.size() * eighth / 8);
      }
    }
    for (size_t i = 0; i < group.size(); ++i) {
      if (newest[i] == nullptr) continue;
      const auto& [runs, key] = group[i];
      AddProbe(runs.first(newest[i] - runs.data() + 1), key, begin + i, probes);
    }
  }
  return probes;
}

absl::StatusOr<PageView> ParsePage(
    const Probe& probe, const absl::StatusOr<absl::string_view>& bytes) {
  PARAMO_RETURN_IF_ERROR(bytes.status());
  PARAMO_ASSIGN_OR_RETURN(const PageView page, PageView::Parse(*bytes));
  if (RecordKey(page[0]) == probe.run->FirstKeys()[probe.page]) return page;
  return ForeignPageError();
}

// Reads each probed page once. Returns the probes of older runs, for the keys
// that a filter has accepted wrongly.
std::vector<Probe> ReadProbes(const PageStore& pages,
                              std::span<const KeyLookup> lookups,
                              std::vector<Probe> probes, OnRecord visit) {
  std::ranges::sort(probes, {}, &Probe::place);
  std::vector<PageFetcher::Address> addresses;
  std::vector<size_t> starts;  // of each page's probes
  addresses.reserve(probes.size());
  starts.reserve(probes.size() + 1);
  for (size_t i = 0; i < probes.size(); ++i) {
    if (i > 0 && probes[i].place() == probes[i - 1].place()) continue;
    const Run& run = *probes[i].run;
    addresses.push_back({run.file.get(), run.extent.file,
                         run.extent.first_page + probes[i].page});
    starts.push_back(i);
  }
  starts.push_back(probes.size());

  std::vector<Probe> older;
  pages.fetcher().Fetch(addresses, [&](size_t index, const auto& bytes) {
    const Probe& first = probes[starts[index]];
    absl::StatusOr<PageView> page = ParsePage(first, bytes);
    if (!page.ok()) page = pages.ReportDamage(first.run->extent, page.status());
    for (size_t i = starts[index]; i < starts[index + 1]; ++i) {
      const size_t lookup = probes[i].lookup;
      const auto& [runs, key] = lookups[lookup];
      if (!page.ok()) {
        visit(lookup, page.status());
      } else if (const auto record = page->Find(key)) {
        visit(lookup, *record);
      } else {
        AddProbe(runs.first(first.run - runs.data()), key, lookup, older);
      }
    }
  });
  return older;
}

}  // namespace

void FindRecords(const PageStore& pages, std::span<const KeyLookup> lookups,
                 OnRecord visit) {
  for (size_t begin = 0; begin < lookups.size(); begin += kLookupsTogether) {
    const size_t end = std::min(begin + kLookupsTogether, lookups.size());
    std::vector<Probe> probes = FirstProbes(lookups, begin, end);
    while (!probes.empty()) {
      probes = ReadProbes(pages, lookups, std::move(probes), visit);
    }
  }
}

}  // namespace paramo
