#include "common/routing/routing.h"

#include "common/base/limits.h"

namespace paramo {

static_assert(IsValidShardCount(kShardsMax) &&
              !IsValidShardCount(kShardsMax * 2));

}  // namespace paramo
