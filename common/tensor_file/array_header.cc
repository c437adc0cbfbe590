#include "common/tensor_file/array_header.h"

#include <algorithm>

#include "absl/strings/match.h"
#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/strings/str_replace.h"
#include "absl/strings/str_split.h"
#include "absl/strings/strip.h"
#include "common/base/log.h"
#include "nlohmann/json.hpp"

namespace paramo {
namespace {

using Json = nlohmann::json;
using Kind = ArrayHeader::Kind;

constexpr uint64_t kElementsMax = uint64_t{1} << 48;
constexpr size_t kRankMax = 64;

struct ElementType {
  absl::string_view numpy;
  absl::string_view safetensors;
  Kind kind;
  size_t bytes;
};

constexpr ElementType kTypes[] = {
    {"f2", "F16", Kind::kFloat, 2},
    {"f4", "F32", Kind::kFloat, 4},
    {"f8", "F64", Kind::kFloat, 8},
    {"bfloat16", "BF16", Kind::kBfloat, 2},
    {"i1", "I8", Kind::kSigned, 1},
    {"i2", "I16", Kind::kSigned, 2},
    {"i4", "I32", Kind::kSigned, 4},
    {"i8", "I64", Kind::kSigned, 8},
    {"u1", "U8", Kind::kUnsigned, 1},
    {"u2", "U16", Kind::kUnsigned, 2},
    {"u4", "U32", Kind::kUnsigned, 4},
    {"u8", "U64", Kind::kUnsigned, 8},
    {"float8_e4m3fn", "F8_E4M3", Kind::kE4M3, 1},
    {"float8_e5m2", "F8_E5M2", Kind::kE5M2, 1},
    {"float8_e8m0fnu", "F8_E8M0", Kind::kE8M0, 1},
};

void SetType(absl::string_view ElementType::* spelling, absl::string_view name,
             ArrayHeader& header) {
  for (const ElementType& type : kTypes) {
    if (type.*spelling != name) continue;
    header.kind = type.kind;
    header.element_bytes = type.bytes;
  }
}

bool CountElements(ArrayHeader& header) {
  header.elements = 1;
  for (uint64_t extent : header.shape) {
    if (extent > kElementsMax / std::max<uint64_t>(1, header.elements)) {
      return false;
    }
    header.elements *= extent;
  }
  return header.shape.size() <= kRankMax;
}

// Returns the text after `key`, or "" if `key` does not occur.
absl::string_view After(absl::string_view text, absl::string_view key) {
  const size_t at = text.find(key);
  return at == text.npos ? "" : text.substr(at + key.size());
}

bool ReadNumbers(const Json& entry, const char* key,
                 std::vector<uint64_t>& numbers) {
  const auto list = entry.find(key);
  if (list == entry.end() || !list->is_array()) return false;
  for (const Json& number : *list) {
    if (!number.is_number_unsigned()) return false;
    numbers.push_back(number.get<uint64_t>());
  }
  return true;
}

bool ReadEntry(const Json& entry, ArrayHeader& header) {
  const auto dtype = entry.find("dtype");
  std::vector<uint64_t> range;
  if (dtype == entry.end() || !dtype->is_string() ||
      !ReadNumbers(entry, "shape", header.shape) || !CountElements(header) ||
      !ReadNumbers(entry, "data_offsets", range) || range.size() != 2 ||
      range[0] > kElementsMax) {
    return false;
  }
  header.dtype = dtype->get<std::string>();
  SetType(&ElementType::safetensors, header.dtype, header);
  header.offset = range[0];
  return header.kind == Kind::kUnsupported ||
         range[0] + header.bytes() == range[1];
}

}  // namespace

std::string ArrayHeader::ToString() const {
  return absl::StrCat("`", Printable(name, 200), "` (", Printable(dtype, 20),
                      " [", absl::StrJoin(shape, ", "), "])");
}

absl::StatusOr<ArrayHeader> ParseNpyHeader(absl::string_view dictionary) {
  const std::string text =
      absl::StrReplaceAll(dictionary, {{" ", ""}, {"\"", "'"}});
  absl::string_view type = After(text, "'descr':");
  const absl::string_view order = After(text, "'fortran_order':");
  const absl::string_view shape = After(text, "'shape':(");
  ArrayHeader header;
  header.column_major = absl::StartsWith(order, "True");
  bool valid = !type.empty() && absl::StrContains(shape, ')') &&
               (header.column_major || absl::StartsWith(order, "False"));
  for (absl::string_view extent : absl::StrSplit(
           shape.substr(0, shape.find(')')), ',', absl::SkipEmpty())) {
    // Python 2 wrote long integers as 10L.
    valid &= absl::SimpleAtoi(absl::StripSuffix(extent, "L"),
                              &header.shape.emplace_back());
  }
  if (!valid || !CountElements(header)) {
    return absl::DataLossError(
        absl::StrCat("malformed .npy header: ", Printable(text, 120)));
  }
  type = absl::ConsumePrefix(&type, "'") ? type.substr(0, type.find('\''))
                                         : "structured";
  header.dtype = std::string(type);
  header.big_endian = absl::StartsWith(type, ">");
  if (type.find_first_of("<>|=") == 0) type.remove_prefix(1);
  SetType(&ElementType::numpy, type, header);
  return header;
}

absl::StatusOr<SafetensorsContents> ParseSafetensorsHeader(
    absl::string_view text) {
  const Json json = Json::parse(text.begin(), text.end(), nullptr,
                                /*allow_exceptions=*/false);
  if (!json.is_object()) {
    return absl::DataLossError("the safetensors header is not a JSON object");
  }
  SafetensorsContents contents;
  for (const auto& item : json.items()) {
    if (item.key() == "__metadata__") {
      for (const auto& entry : item.value().items()) {
        if (!entry.value().is_string()) continue;
        contents.metadata[entry.key()] = entry.value().get<std::string>();
      }
      continue;
    }
    ArrayHeader& header = contents.arrays.emplace_back();
    header.name = item.key();
    if (!ReadEntry(item.value(), header)) {
      return absl::DataLossError(
          absl::StrCat("tensor `", Printable(header.name, 200),
                       "` has an invalid dtype, shape or data_offsets"));
    }
    header.offset += sizeof(uint64_t) + text.size();
  }
  return contents;
}

}  // namespace paramo
