#include "server/coordinator/placement/shares.h"

#include <algorithm>
#include <cmath>
#include <vector>

namespace paramo {
namespace {

// Shares adapt before the rows reach two thirds of a disk, or fill the memory.
constexpr double kDiskLead = 2;
constexpr double kMemoryLead = 1.25;
constexpr double kShareTolerance = 1.25;
constexpr double kNearlyFullShare = 95;

// Spreads `bytes` evenly, except that no server gets more than its size.
// Returns what the largest server gets. `sizes` is ascending.
double FindEvenLevel(const std::vector<double>& sizes, double bytes) {
  for (size_t i = 0; i < sizes.size(); ++i) {
    const double level = bytes / static_cast<double>(sizes.size() - i);
    if (level <= sizes[i]) return level;
    bytes -= sizes[i];
  }
  return sizes.empty() ? 0 : sizes.back();
}

double PercentOfLevel(int64_t size, double level) {
  const auto bytes = static_cast<double>(size);
  return bytes >= level ? Shares::kFull : Shares::kFull * bytes / level;
}

}  // namespace

int Shares::Of(uint32_t server) const {
  const auto found = reduced_.find(server);
  return found == reduced_.end() ? kFull : found->second;
}

void Shares::Set(uint32_t server, uint32_t percent) {
  reduced_.erase(server);
  if (percent > 0 && percent < kFull) {
    reduced_[server] = static_cast<int>(percent);
  }
}

// A disk above the median earns a larger share only when the space is needed,
// because the requests of a server grow with its share.
bool Shares::Update(const std::map<uint32_t, Size>& sizes, Size total) {
  if (sizes.empty()) return false;
  std::vector<double> disks;
  std::vector<double> memories;
  for (const auto& [id, size] : sizes) {
    disks.push_back(static_cast<double>(size.disk));
    if (size.memory > 0) memories.push_back(static_cast<double>(size.memory));
  }
  std::ranges::sort(disks);
  std::ranges::sort(memories);
  const double disk = std::max(
      disks[disks.size() / 2],
      FindEvenLevel(disks, kDiskLead * static_cast<double>(total.disk)));
  const double memory =
      FindEvenLevel(memories, kMemoryLead * static_cast<double>(total.memory));
  bool has_changed = false;
  for (const auto& [id, size] : sizes) {
    const double ideal =
        std::min(PercentOfLevel(size.disk, disk),
                 PercentOfLevel(size.memory, size.memory > 0 ? memory : 0));
    const int before = Of(id);
    if (ideal >= kNearlyFullShare) {
      Set(id, kFull);
    } else if (ideal > before * kShareTolerance + 1 ||
               ideal * kShareTolerance + 1 < before) {
      Set(id, static_cast<uint32_t>(std::lround(std::max(ideal, 1.0))));
    }
    has_changed |= Of(id) != before;
  }
  return has_changed;
}

}  // namespace paramo
