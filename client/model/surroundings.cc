#include "client/model/surroundings.h"

#include <algorithm>
#include <set>

#include "absl/strings/str_cat.h"
#include "client/model/names.h"
#include "client/model/publication.h"
#include "common/base/status.h"
#include "common/routing/write_mark.h"

namespace paramo::model {
namespace {

// The job of paramo-worker and its tables (docs/formats/model.md).
void AddWorkerJob(const Catalog& catalog, const StoredModel& model,
                  Surroundings& found) {
  const std::string& name = model.info.name;
  const std::string& job = model.manifest.worker_job;
  // A copy names the job of its source until it is trained.
  if (job.empty() || model.manifest.origin != name) return;
  if (job != JobName(name)) found.jobs.push_back(job);
  std::vector<std::string> tables = {job + ".survey", name + ".stopping",
                                     name + ".residuals", name + ".uses",
                                     name + ".use_lists"};
  for (const ModelEntry& entry : model.info.entries) {
    for (const char* copy : {".best0.", ".best1."}) {
      tables.push_back(absl::StrCat(name, copy, entry.name));
    }
  }
  for (const std::string& table : tables) {
    if (catalog.tables().contains(table)) found.helpers.push_back(table);
  }
}

}  // namespace

absl::StatusOr<Surroundings> Survey(const Catalog& catalog,
                                    const ModelInfo& model) {
  PARAMO_ASSIGN_OR_RETURN(const auto all, catalog.ReadAll());
  Surroundings found = {
      {JobName(model.name)}, {}, OtherUsers(all, {model.name})};
  std::vector<std::string> parts;
  for (const StoredModel& other : all) {
    if (other.info.name == model.name) {
      AddWorkerJob(catalog, other, found);
      continue;
    }
    if (other.owner == model.name) {
      found.jobs.push_back(JobName(other.info.name));
      parts.push_back(TableName(other.info.name, kStoreSuffix));
    }
  }
  std::set<std::string> own;
  for (const ModelEntry& entry : model.entries) {
    if (found.shared.contains(entry.table)) continue;
    const std::string mark = WriteMarkName(entry.table);
    if (own.insert(entry.table).second && catalog.tables().contains(mark)) {
      found.helpers.push_back(mark);
    }
  }
  for (const auto& entry : catalog.tables()) {
    const std::string& table = entry.first;
    const auto helps_job = [&](const std::string& job) {
      return table == job + ".exchange" || table == job + ".mail";
    };
    const size_t suffix = table.rfind(".initial-");
    const bool helps_entry =
        suffix != std::string::npos && own.contains(table.substr(0, suffix));
    if (!found.shared.contains(table) &&
        (std::ranges::any_of(found.jobs, helps_job) || helps_entry ||
         IsStagingFor(table, model.name))) {
      found.helpers.push_back(table);
    }
  }
  found.helpers.insert(found.helpers.end(), parts.begin(), parts.end());
  return found;
}

}  // namespace paramo::model
