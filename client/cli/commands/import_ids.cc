#include "client/cli/commands/import_ids.h"

#include <algorithm>
#include <cmath>
#include <string>
#include <vector>

#include "absl/algorithm/container.h"
#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "common/base/status.h"

namespace paramo::cli {
namespace {

constexpr absl::string_view kIdNames[] = {"id", "ids", "key", "keys"};
constexpr absl::string_view kVocabularyNames[] = {"tokens", "vocab",
                                                  "vocabulary", "words"};

// A bias or a scale shows a fraction within its first values.
constexpr uint64_t kFloatsInspected = 1 << 16;

// NumPy's objects, strings, bytes and records.
bool IsText(const ArrayHeader& array) {
  const absl::string_view type = array.dtype;
  return type == "structured" ||
         (type.size() > 1 && absl::StrContains("<>|=", type[0]) &&
          absl::StrContains("OUSV", type[1]));
}

// pandas makes an integer column float when a value is missing.
absl::StatusOr<bool> HasWholeNumbers(const TensorFile& file,
                                     const ArrayHeader& array) {
  std::vector<float> values(std::min(array.elements, kFloatsInspected));
  PARAMO_ASSIGN_OR_RETURN(ArrayReader reader, file.Read(array));
  PARAMO_RETURN_IF_ERROR(reader.Read(absl::MakeSpan(values)));
  std::erase_if(values, [](float value) { return std::isnan(value); });
  return absl::c_all_of(values, [](float x) { return x == std::floor(x); }) &&
         absl::c_any_of(values, [&](float x) { return x != values.front(); });
}

}  // namespace

absl::StatusOr<bool> MayHoldIds(const TensorFile& file,
                                const ArrayHeader& array, uint64_t rows) {
  // Without the folder of an archive member.
  const std::string name =
      absl::AsciiStrToLower(array.name.substr(array.name.rfind('/') + 1));
  if (absl::c_linear_search(kIdNames, name)) return true;
  if (array.shape.empty()) return false;
  const std::string last_word = name.substr(name.find_last_of("_-. ") + 1);
  if (absl::c_linear_search(kIdNames, last_word) &&
      (array.shape[0] == rows || array.elements == rows)) {
    return true;
  }
  if (array.elements != rows) return false;
  if (array.is_integer()) return true;
  if (IsText(array)) return !absl::c_linear_search(kVocabularyNames, name);
  if (!array.is_float()) return false;
  return HasWholeNumbers(file, array);
}

}  // namespace paramo::cli
