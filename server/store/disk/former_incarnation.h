// An incarnation that has ended, and what the data directory is proven to have
// of its records. See FormerIncarnation in cluster.proto.
#pragma once

#include <cstdint>

namespace paramo {

struct FormerIncarnation {
  enum class Kept {
    kSynced,  // the synced records
    kLogged,  // everything except pushes to `replicated` tables
  };

  uint64_t incarnation = 0;
  Kept kept = Kept::kSynced;

  bool operator==(const FormerIncarnation&) const = default;
};

}  // namespace paramo
