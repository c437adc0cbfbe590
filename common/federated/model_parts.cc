#include "common/federated/model_parts.h"

#include <algorithm>

#include "absl/strings/str_cat.h"
#include "common/federated/limits.h"
#include "paramo/v1/federated.pb.h"

namespace paramo::federated {

absl::StatusOr<ModelParts> ModelParts::Parse(
    const v1::FederationDefinition& definition) {
  using Part = v1::FederationDefinition::Part;
  ModelParts parts;
  parts.base_size = parts.update_size = definition.parameters();
  parts.size = parts.base_size + definition.extension();
  if (parts.base_size == 0 || parts.base_size > parts.size ||
      parts.size > kParametersMax) {
    return absl::InvalidArgumentError(
        absl::StrCat("the model has ", parts.base_size == 0 ? 0 : parts.size,
                     " shared parameters; expected 1 to ", kParametersMax));
  }
  size_t end = 0;
  bool valid = true;
  if (definition.parts().empty()) {
    end = parts.base_size;
    parts.parameters = {{0, end}};
  }
  for (const Part& part : definition.parts()) {
    valid &= Part::Kind_IsValid(part.kind()) && part.size() <= parts.size;
    const Range range = {end, end + part.size()};
    end = range.end;
    if (part.kind() == Part::CONSTANT) {
      parts.constants.push_back(range);
    } else if (part.kind() == Part::PARAMETER) {
      valid &= end <= parts.base_size;
      parts.parameters.push_back(range);
    } else {
      parts.update_size = std::max(parts.update_size, end);
      parts.statistics.push_back(range);
      if (part.kind() == Part::VARIANCE) parts.variances.push_back(range);
    }
  }
  if (valid && end == parts.size) return parts;
  return absl::InvalidArgumentError(
      absl::StrCat("the parts must cover the model's ", parts.size,
                   " values, and the extension cannot have parameters"));
}

}  // namespace paramo::federated
