#include "client/model/finite_check.h"

#include <map>
#include <set>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/log.h"
#include "common/tensor_file/torch_file.h"

namespace paramo::model {
namespace {

constexpr size_t kTensorsNamedMax = 8;

// Python's `is_running_statistic` gives the same result.
bool IsRunningStatistic(const std::string& name) {
  const std::string last = name.substr(name.rfind('.') + 1);
  return last == "running_mean" || last == "running_var";
}

absl::Status NonFiniteError(const std::string& model,
                            std::vector<std::string> tensors) {
  if (const size_t count = tensors.size(); count > kTensorsNamedMax) {
    tensors.resize(kTensorsNamedMax);
    tensors.push_back(absl::StrCat(count - kTensorsNamedMax, " more"));
  }
  return absl::FailedPreconditionError(absl::StrCat(
      "model ", Printable(model), " was not published, because it has ",
      absl::StrJoin(tensors, ", "),
      "; if a tensor is meant to be so, name it in --allow-non-finite, or in "
      "allow_non_finite= in Python"));
}

}  // namespace

absl::StatusOr<std::vector<std::string>> CheckSavedValues(
    const SavedModel& saved, const std::vector<std::string>& allowed) {
  const ModelInfo& model = saved.model.info;
  std::set<std::string> skipped(allowed.begin(), allowed.end());
  std::set<std::string> parameters;
  // A record's name, and that of its tensor unless it holds a dict.
  std::map<std::string, std::string> records;
  if (model.dense == "allreduce") records["replica/model"] = "";
  for (const ModelEntry& entry : model.entries) {
    if (entry.unused || !entry.table.empty()) skipped.insert(entry.name);
    if (entry.kind == "parameter") parameters.insert(entry.name);
    if (!skipped.contains(entry.name)) {
      records["value/" + entry.name] = entry.name;
    }
  }
  std::vector<std::string> refused;
  std::vector<std::string> warnings;
  for (const auto& [record, own_name] : records) {
    if (!saved.records.contains(record)) continue;
    const auto tensors = ScanTorchFile(saved.records.at(record).value);
    if (!tensors.ok()) {
      warnings.push_back(absl::StrCat(
          "record ", Printable(record),
          " was not checked for NaNs: ", tensors.status().message()));
      continue;
    }
    for (const auto& [key, found] : *tensors) {
      const std::string& name = own_name.empty() ? key : own_name;
      if (found == Finiteness::kFinite || skipped.contains(name)) continue;
      if (found == Finiteness::kNan) {
        refused.push_back(absl::StrCat("a NaN in ", Printable(name)));
      } else if (parameters.contains(name) || IsRunningStatistic(name)) {
        refused.push_back(absl::StrCat("an infinity in ", Printable(name)));
      }
    }
  }
  if (!refused.empty()) return NonFiniteError(model.name, refused);
  return warnings;
}

}  // namespace paramo::model
