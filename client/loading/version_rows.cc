#include "client/loading/version_rows.h"

#include <numeric>

#include "common/base/status.h"

namespace paramo::serving {

scoring::RowLookup LocalRowsOf(const LoadedVersion& version) {
  return [&version](const std::vector<std::string>& entries,
                    const std::vector<uint64_t>& keys)
             -> absl::StatusOr<std::vector<scoring::FoundRows>> {
    std::vector<uint32_t> all(keys.size());
    std::iota(all.begin(), all.end(), 0);
    std::vector<scoring::FoundRows> result;
    for (const std::string& entry : entries) {
      PARAMO_ASSIGN_OR_RETURN(const auto* table, version.FindTable(entry));
      auto& [values, found] = result.emplace_back();
      values.resize(keys.size() * table->dim);
      found.resize(keys.size());
      PARAMO_RETURN_IF_ERROR(table->Lookup(
          keys, all, reinterpret_cast<char*>(values.data()), found.data()));
    }
    return result;
  };
}

}  // namespace paramo::serving
