#include "common/routing/features.h"

#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"

namespace paramo {

bool HasRowLifecycle(const v1::TableSpec& spec) {
  return spec.admit_after() > 1 || spec.expire_after_seconds() > 0;
}

bool AltersRowLimits(const v1::AlterTableRequest& request) {
  return request.has_admit_after() || request.has_expire_after_seconds() ||
         request.has_max_rows();
}

}  // namespace paramo
