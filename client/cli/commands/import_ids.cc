#include "client/cli/commands/import_ids.h"

#include <algorithm>
#include <cmath>
#include <span>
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
constexpr absl::string_view kMappingWords[] = {
    "id",     "ids", "idx",     "index", "key", "keys",
    "lookup", "map", "mapping", "row",   "rows"};
// Buffers of transformer models, which are not about the rows of a table.
constexpr absl::string_view kModelBuffers[] = {"position_ids",
                                               "token_type_ids"};

// Rows for padding, unknown items and the like, which have no id.
constexpr uint64_t kSpecialRowsMax = 4;

// A bias or a scale shows a fraction within its first values.
constexpr uint64_t kFloatsInspected = 1 << 16;

// "itemID2row_map" has the words item, id, row and map. Never empty.
std::vector<std::string> WordsOf(absl::string_view name) {
  std::vector<std::string> words(1);
  char previous = ' ';
  for (const char letter : name) {
    if (absl::ascii_isalpha(letter)) {
      const bool starts =
          !absl::ascii_isalpha(previous) ||
          (absl::ascii_islower(previous) && absl::ascii_isupper(letter));
      if (starts && !words.back().empty()) words.emplace_back();
      words.back() += absl::ascii_tolower(letter);
    }
    previous = letter;
  }
  return words;
}

// An array of two numbers is more likely a shape.
bool HasAboutOnePerRow(const ArrayHeader& array, uint64_t rows) {
  return array.elements == rows ||
         (array.shape.size() == 1 && array.elements > 2 &&
          array.elements <= rows + kSpecialRowsMax &&
          rows <= array.elements + kSpecialRowsMax);
}

// NumPy's objects, strings, bytes and records.
bool IsText(const ArrayHeader& array) {
  const absl::string_view type = array.dtype;
  return type == "structured" ||
         (type.size() > 1 && absl::StrContains("<>|=", type[0]) &&
          absl::StrContains("OUSV", type[1]));
}

// NumPy saves a dict as one pickled object. Its JSON is one string, but so is a
// setting such as run_id.
bool IsMapping(const ArrayHeader& scalar,
               const std::vector<std::string>& words) {
  if (!IsText(scalar)) return false;
  if (scalar.dtype[1] != 'O' &&
      (words.back() == "id" || words.back() == "key")) {
    return false;
  }
  return absl::c_find_first_of(words, kMappingWords) != words.end();
}

// pandas makes an integer column float when a value is missing.
absl::StatusOr<bool> HasWholeNumbers(const TensorFile& file,
                                     const ArrayHeader& array) {
  std::vector<float> values(std::min(array.elements, kFloatsInspected));
  PARAMO_ASSIGN_OR_RETURN(ArrayReader reader, file.Read(array));
  PARAMO_RETURN_IF_ERROR(reader.Read(std::span(values)));
  std::erase_if(values, [](float value) { return std::isnan(value); });
  return absl::c_all_of(values, [](float x) { return x == std::floor(x); }) &&
         absl::c_any_of(values, [&](float x) { return x != values.front(); });
}

}  // namespace

absl::StatusOr<bool> MayHoldIds(const TensorFile& file,
                                const ArrayHeader& array, uint64_t rows) {
  // Without the folder of an archive member.
  const std::string member = array.name.substr(array.name.rfind('/') + 1);
  const std::string name = absl::AsciiStrToLower(member);
  if (std::ranges::contains(kIdNames, name)) return true;
  const std::vector<std::string> words = WordsOf(member);
  if (array.shape.empty()) return IsMapping(array, words);
  const bool ends_in_id = std::ranges::contains(kIdNames, words.back());
  if (ends_in_id && (array.shape[0] == rows || array.elements == rows)) {
    return true;
  }
  const bool named =
      (ends_in_id || std::ranges::contains(words, "id") ||
       std::ranges::contains(words, "ids")) &&
      !std::ranges::contains(kModelBuffers, name.substr(name.rfind('.') + 1));
  if (!named && !HasAboutOnePerRow(array, rows)) return false;
  if (array.is_integer()) return true;
  if (IsText(array)) return !std::ranges::contains(kVocabularyNames, name);
  if (!array.is_float()) return false;
  return HasWholeNumbers(file, array);
}

}  // namespace paramo::cli
