#include "client/model/former_names.h"

#include "absl/strings/str_join.h"
#include "absl/strings/str_split.h"
#include "client/model/names.h"
#include "client/records/metadata.h"
#include "client/snapshot/results.h"
#include "common/base/status.h"
#include "paramo/records.h"

namespace paramo::model {

absl::StatusOr<FormerNames> FormerNames::Fetch(Cluster& cluster,
                                               const std::string& model) {
  auto found = records::Metadata::Open(cluster, TableName(model, kStoreSuffix))
                   .Get({kFormerNamesRecord});
  PARAMO_RETURN_IF_ERROR(client::ToAbsl(found.status()));
  FormerNames names;
  names.Merge((*found)[kFormerNamesRecord].value);
  return names;
}

void FormerNames::Merge(absl::string_view record) {
  for (const absl::string_view line : absl::StrSplit(record, '\n')) {
    const std::pair<std::string, std::string> pair = absl::StrSplit(line, ' ');
    if (IsTableName(pair.first) && IsTableName(pair.second)) {
      pairs_.insert(pair);
    }
  }
}

void FormerNames::AddRename(const std::string& from, const std::string& to) {
  for (const std::string& former : Of(from)) {
    if (former != to) pairs_.emplace(to, former);
  }
  pairs_.emplace(to, from);
}

std::set<std::string> FormerNames::Of(const std::string& table) const {
  std::set<std::string> names;
  for (auto pair = pairs_.lower_bound({table, ""});
       pair != pairs_.end() && pair->first == table; ++pair) {
    names.insert(pair->second);
  }
  return names;
}

std::string FormerNames::Format() const {
  return absl::StrJoin(pairs_, "\n", absl::PairFormatter(" "));
}

}  // namespace paramo::model
