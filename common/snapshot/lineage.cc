#include "common/snapshot/lineage.h"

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

}  // namespace paramo
