#include "paramo/feature_key.h"

#include "common/text/feature_key.h"

namespace paramo {
inline namespace sdk {

static_assert(static_cast<int>(KeyVersion::k2) == kKeyVersion);

uint64_t FeatureKey(std::string_view column, KeyVersion version) {
  return ColumnKey({column.data(), column.size()}, static_cast<int>(version));
}

uint64_t FeatureKey(std::string_view column, std::string_view value,
                    KeyVersion version) {
  return CategoryKey(FeatureKey(column, version), {value.data(), value.size()},
                     static_cast<int>(version));
}

}  // namespace sdk
}  // namespace paramo
