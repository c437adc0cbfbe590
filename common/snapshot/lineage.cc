#include "common/snapshot/lineage.h"

#include <algorithm>
#include <tuple>

#include "paramo/v1/manifest.pb.h"

namespace paramo {
namespace {

template <typename Attempt>
bool HasAttempt(const Lineage& lineage, const Attempt& attempt,
                int64_t unix_ms) {
  if (attempt.cluster_id() != lineage.cluster_id) return false;
  if (attempt.writer_id() == 0) {
    return absl::FromUnixMillis(unix_ms) < lineage.since;
  }
  const auto last = lineage.last_sequence.find(attempt.writer_id());
  return last != lineage.last_sequence.end() &&
         attempt.sequence() <= last->second;
}

}  // namespace

bool Lineage::Contains(const v1::Manifest& manifest) const {
  return HasAttempt(*this, manifest, manifest.created_unix_ms());
}

bool Lineage::Contains(const v1::PendingSnapshot& pending) const {
  return HasAttempt(*this, pending, pending.started_unix_ms());
}

// A snapshot without a writer is older than all others, and has only its date.
bool Lineage::IsNewer(const v1::Manifest& a, const v1::Manifest& b) const {
  const auto position = [this](const v1::Manifest& manifest) {
    const auto writer = std::ranges::find(writers, manifest.writer_id());
    return std::tuple(writer == writers.end() ? -1 : writer - writers.begin(),
                      manifest.sequence(), manifest.created_unix_ms());
  };
  return position(a) > position(b);
}

}  // namespace paramo
