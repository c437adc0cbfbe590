#include "client/model/finite_check.h"

#include <map>
#include <set>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "client/model/json_fields.h"
#include "common/base/log.h"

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

std::string DescribeUnchecked(const std::vector<std::string>& records) {
  const size_t others = records.size() - 1;
  return absl::StrCat(
      "record ", Printable(records.front()),
      others == 0 ? " was" : absl::StrCat(" and ", others, " more were"),
      " not checked for NaNs: the save does not list all its non-finite "
      "tensors, which trainers do from release 0.11.0 on");
}

}  // namespace

NonFiniteTensors ParseNonFiniteTensors(absl::string_view file) {
  // The comment follows the archive's end record. JSON has no control
  // characters, so the record's signature cannot occur in the comment.
  constexpr size_t kEndRecordBytes = 22;
  const size_t end = file.rfind("PK\5\6");
  if (end == absl::string_view::npos || file.size() - end < kEndRecordBytes) {
    return {};
  }
  const Json note =
      ParseObject(std::string(file.substr(end + kEndRecordBytes)));
  const Json& tensors = Member(note, "non_finite");
  if (!tensors.is_object()) return {};
  NonFiniteTensors found;
  found.is_complete = Member(note, "complete") == true;
  for (const auto& item : tensors.items()) {
    found.has_nan[item.key()] = item.value() != "infinity";
  }
  return found;
}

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
  std::vector<std::string> unchecked;
  for (const auto& [record, own_name] : records) {
    if (!saved.records.contains(record)) continue;
    const NonFiniteTensors tensors =
        ParseNonFiniteTensors(saved.records.at(record).value);
    if (!tensors.is_complete) unchecked.push_back(record);
    for (const auto& [key, has_nan] : tensors.has_nan) {
      const std::string& name = own_name.empty() ? key : own_name;
      if (skipped.contains(name)) continue;
      if (has_nan) {
        refused.push_back(absl::StrCat("a NaN in ", Printable(name)));
      } else if (parameters.contains(name) || IsRunningStatistic(name)) {
        refused.push_back(absl::StrCat("an infinity in ", Printable(name)));
      }
    }
  }
  if (!refused.empty()) return NonFiniteError(model.name, refused);
  if (unchecked.empty()) return unchecked;
  return std::vector{DescribeUnchecked(unchecked)};
}

}  // namespace paramo::model
