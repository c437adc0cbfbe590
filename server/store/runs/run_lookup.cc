#include "server/store/runs/run_lookup.h"

#include <algorithm>
#include <cstdint>
#include <utility>
#include <vector>

#include "common/base/status.h"
#include "server/store/pages/page.h"
#include "server/store/runs/record.h"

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

// Probes the newest of `runs` whose filter accepts the key, if there is one.
void AddProbe(absl::Span<const Run> runs, Key key, size_t lookup,
              std::vector<Probe>& probes) {
  const uint64_t hash = KeyFilter::HashOf(key);
  for (size_t i = runs.size(); i-- > 0;) {
    if (!runs[i].MayContain(hash)) continue;
    const uint32_t pages = runs[i].PagesUpTo(key);
    if (pages > 0) return probes.push_back({&runs[i], pages - 1, lookup});
  }
}

absl::StatusOr<PageView> ParsePage(
    const Probe& probe, const absl::StatusOr<absl::string_view>& bytes) {
  PARAMO_RETURN_IF_ERROR(bytes.status());
  PARAMO_ASSIGN_OR_RETURN(const PageView page, PageView::Parse(*bytes));
  if (RecordKey(page[0]) == (*probe.run->first_keys)[probe.page]) return page;
  return ForeignPageError();
}

// Reads each probed page once. Returns the probes of older runs, for the keys
// that a filter has accepted wrongly.
std::vector<Probe> ReadProbes(const PageStore& pages,
                              absl::Span<const KeyLookup> lookups,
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

void FindRecords(const PageStore& pages, absl::Span<const KeyLookup> lookups,
                 OnRecord visit) {
  for (size_t begin = 0; begin < lookups.size(); begin += kLookupsTogether) {
    const size_t end = std::min(begin + kLookupsTogether, lookups.size());
    std::vector<Probe> probes;
    probes.reserve(end - begin);
    for (size_t i = begin; i < end; ++i) {
      AddProbe(lookups[i].runs, lookups[i].key, i, probes);
    }
    while (!probes.empty()) {
      probes = ReadProbes(pages, lookups, std::move(probes), visit);
    }
  }
}

}  // namespace paramo
