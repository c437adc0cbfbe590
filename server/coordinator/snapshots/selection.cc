#include "server/coordinator/snapshots/selection.h"

#include <utility>

namespace paramo {

void Selection::Follow(std::set<std::string> tables,
                       std::set<std::string> jobs) {
  if (is_fixed()) return;
  tables_ = std::move(tables);
  jobs_ = std::move(jobs);
}

bool Selection::HasTable(const std::string& name) const {
  return !is_fixed() || tables_.contains(name) || IsOfKnownModel(name);
}

bool Selection::HasJob(const std::string& name) const {
  return !is_fixed() || jobs_.contains(name) ||
         (name.ends_with("-job") &&
          tables_.contains(name.substr(0, name.size() - 4) + ".model"));
}

// The names are those of docs/formats/model_manifest.md.
bool Selection::IsOfKnownModel(const std::string& name) const {
  for (size_t end = name.find('.'); end != std::string::npos;
       end = name.find('.', end + 1)) {
    if (tables_.contains(name.substr(0, end) + ".model")) return true;
  }
  return false;
}

}  // namespace paramo
