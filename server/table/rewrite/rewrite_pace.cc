#include "server/table/rewrite/rewrite_pace.h"

#include <algorithm>
#include <cmath>
#include <numbers>
#include <span>

namespace paramo {
namespace {

// The runs are kept at this multiple of the rows' size, if the disk has room.
constexpr double kRunRatio = 1.6;
// Beyond the room that the disk has, within these bounds, rows are rewritten
// regardless of the pace.
constexpr double kRoomRatioMin = 1.2;
constexpr double kRoomRatioMax = 2.5;
// A generation that is partly rewritten takes its space twice, so one that is
// no larger than a batch is rewritten whole.
constexpr double kWholeBytesMax = 72 << 20;

double ObsoleteBytes(const GenerationSize& size) {
  return static_cast<double>(size.run_bytes) -
         static_cast<double>(size.live_bytes);
}

// Whether the runs could outgrow `spare_bytes` before the rewriting, at `rate`
// bytes for each changed one, has reached enough obsolete records.
bool MustRewriteNow(std::span<const GenerationSize> generations,
                    double spare_bytes, double rate) {
  double slack = rate * spare_bytes;
  for (const GenerationSize& size : generations) {
    if (slack < 0) break;
    slack += rate * ObsoleteBytes(size) - static_cast<double>(size.live_bytes);
  }
  return slack < 0;
}

}  // namespace

// Multiples of an irrational number spread evenly over [0, 1).
RewritePace::RewritePace(TableId table, ShardId shard)
    : phase_(std::fmod(shard * std::numbers::phi + table * std::numbers::sqrt2,
                       1)) {}

uint64_t RewritePace::Plan(const Facts& facts) {
  const double room =
      std::clamp(facts.room_ratio, kRoomRatioMin, kRoomRatioMax);
  const double ratio = std::min(kRunRatio, 1 + 0.75 * (room - 1));
  // A tenth more than is needed if only the newest rows ever change.
  const double rate = 1.1 / (ratio - 1);
  const auto live = static_cast<double>(facts.live_bytes);
  auto stored = static_cast<double>(facts.run_bytes);
  credit_bytes_ += rate * static_cast<double>(facts.changed_bytes);

  uint64_t planned = 0;
  for (auto rest = facts.generations; !rest.empty(); rest = rest.subspan(1)) {
    const auto cost = static_cast<double>(rest.front().live_bytes);
    if (cost > 0 && stored <= room * live) {
      if (!MustRewriteNow(rest, ratio * live - stored, rate)) break;
      if (cost > kWholeBytesMax && credit_bytes_ < cost) {
        planned += static_cast<uint64_t>(std::max(credit_bytes_, 0.0));
        break;
      }
      if (credit_bytes_ <= phase_ * cost) return planned;  // keeps the credit
      credit_bytes_ -= cost;
    }
    planned += rest.front().live_bytes;
    stored -= ObsoleteBytes(rest.front());
  }
  credit_bytes_ = std::min(credit_bytes_, 0.0);
  return planned;
}

}  // namespace paramo
