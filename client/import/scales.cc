#include "client/import/scales.h"

#include <algorithm>
#include <bit>
#include <map>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/base/status.h"

namespace paramo::client {
namespace {

using ArraysByName = std::multimap<absl::string_view, const ImportPart*>;

absl::Status UnknownLayout(const ImportPart& part, absl::string_view problem) {
  return absl::InvalidArgumentError(absl::StrCat(
      part.ToString(), " ", problem,
      ". Paramo does not know this quantized layout; dequantize the table, and "
      "save it as floats"));
}

// "a.b.weight" gives "a.b.", and "weight" gives "".
absl::string_view ModuleOf(absl::string_view name) {
  return name.substr(0, name.rfind('.') + 1);
}

bool IsInt8(const ArrayHeader& array) {
  return array.kind == ArrayHeader::Kind::kSigned && array.element_bytes == 1;
}

bool IsFp8(const ArrayHeader& array) {
  return array.kind == ArrayHeader::Kind::kE4M3 ||
         array.kind == ArrayHeader::Kind::kE5M2;
}

bool MayBeQuantized(const ImportPart& part) {
  return part.values.is_integer() || part.values.element_bytes == 1;
}

// Integers outside a module may be plain numbers.
bool NeedsScale(const ArrayHeader& values) {
  return values.element_bytes == 1 &&
         (values.is_float() || !ModuleOf(values.name).empty());
}

// The names under which `part` may have a scale. Those of a numbered module,
// such as "a.shard_3.weight", include those of "a.weight".
std::vector<std::string> ScaleNames(const ImportPart& part) {
  const absl::string_view name = part.values.name;
  const absl::string_view module = ModuleOf(name);
  const absl::string_view leaf = name.substr(module.size());
  std::vector<absl::string_view> modules = {module};
  const absl::string_view own = absl::StripSuffix(module, ".");
  if (!own.empty() && absl::ascii_isdigit(own.back())) {
    modules.push_back(ModuleOf(own));
  }
  std::vector<std::string> names;
  for (const absl::string_view prefix : modules) {
    const std::string stem =
        absl::StrCat(prefix, absl::StripSuffix(leaf, "_quantized"));
    names.insert(names.end(), {stem + "_scale", stem + "_scale_inv"});
    // Beside floats, these names are ordinary parameters.
    if (!MayBeQuantized(part)) continue;
    for (const char* other : {"scale", "scales", "qscale_weight"}) {
      names.push_back(absl::StrCat(prefix, other));
    }
  }
  return names;
}

// Returns null if there is none. With `is_local`, only the part's file counts.
absl::StatusOr<const ImportPart*> FindScaleOf(const ImportPart& part,
                                              const ArraysByName& others,
                                              bool is_local) {
  if (!MayBeQuantized(part) && ModuleOf(part.values.name).empty()) {
    return nullptr;
  }
  const ImportPart* found = nullptr;
  for (const std::string& name : ScaleNames(part)) {
    for (auto [at, end] = others.equal_range(name); at != end; ++at) {
      if (is_local && at->second->path != part.path) continue;
      if (found != nullptr) {
        return UnknownLayout(
            part, absl::StrCat("has two scales, ", found->values.ToString(),
                               " and ", at->second->values.ToString()));
      }
      found = at->second;
    }
  }
  return found;
}

// Transformers packs two FP4 values into an int8 if the scale is an exponent or
// is named like that of FP8. It stores exponents also as uint8.
bool AreKnownTypes(const ArrayHeader& values, const ArrayHeader& scale) {
  const bool is_plain = scale.is_float() && scale.element_bytes > 1;
  if (IsInt8(values)) return is_plain && !scale.name.ends_with("_inv");
  const bool is_exponent =
      scale.kind == ArrayHeader::Kind::kE8M0 ||
      (scale.kind == ArrayHeader::Kind::kUnsigned && scale.element_bytes == 1);
  return IsFp8(values) && (is_plain || is_exponent);
}

// Returns the size of `count` equal blocks, or 0. The files do not record the
// size, so 2 blocks of 192 columns could have 96 and 96 columns, or 128 and 64.
uint64_t BlockSize(uint64_t extent, uint64_t count) {
  if (count == 0 || extent % count != 0) return 0;
  const uint64_t size = extent / count;
  const uint64_t power = std::bit_ceil(size);
  const bool may_be_ragged =
      count > 1 && power != size && (extent + power - 1) / power == count;
  return may_be_ragged ? 0 : size;
}

// `parts` are all those that `scale` covers.
absl::Status AttachScale(std::span<ImportPart> parts, const ImportPart& scale) {
  const std::string described = "has the scale " + scale.values.ToString();
  uint64_t rows = 0;
  for (const ImportPart& part : parts) {
    if (part.values.shape.size() != 2 || SparseDim(part.values) == 0 ||
        !AreKnownTypes(part.values, scale.values)) {
      return UnknownLayout(part, described);
    }
    rows += part.values.shape[0];
  }
  const uint64_t dim = parts.front().values.shape[1];
  std::vector<uint64_t> grid = scale.values.shape;
  if (scale.values.elements == 1) grid = {1, 1};
  // The vector of a square table could also have a scale for each column.
  if (grid == std::vector{rows} && rows != dim) grid = {rows, 1};
  PartScale found = {.path = scale.path, .array = scale.values};
  if (grid.size() == 2) {
    found.block_rows = rows == 0 ? 1 : BlockSize(rows, grid[0]);
    found.block_columns = BlockSize(dim, grid[1]);
  }
  if (found.block_rows == 0 || found.block_columns == 0) {
    return UnknownLayout(
        parts.front(),
        absl::StrCat(described, ", whose shape does not clearly divide ", rows,
                     " rows of ", dim,
                     " columns into equal blocks whose sizes are powers of 2"));
  }
  if (found.array.is_integer()) found.array.kind = ArrayHeader::Kind::kE8M0;
  for (ImportPart& part : parts) part.scale = found;
  return absl::OkStatus();
}

// The innermost module that has all parts and their scales.
absl::string_view CommonModule(std::span<const ImportPart> parts) {
  absl::string_view module = ModuleOf(parts.front().values.name);
  for (const ImportPart& part : parts) {
    while (!absl::StartsWith(part.values.name, module) ||
           (part.scale && !absl::StartsWith(part.scale->array.name, module))) {
      module = ModuleOf(module.substr(0, module.size() - 1));
    }
  }
  return module;
}

// Any further array of a scaled table's module could be a zero point, a second
// scale, or a part that the scale also covers.
absl::Status CheckNothingIsLeft(std::span<const ImportPart> parts,
                                const ArraysByName& others,
                                const std::set<const ImportPart*>& scales) {
  const auto quantized = std::ranges::find_if(parts, MayBeQuantized);
  if (quantized == parts.end()) return absl::OkStatus();
  const absl::string_view module = CommonModule(parts);
  for (const auto& [name, other] : others) {
    if (!absl::StartsWith(name, module) || scales.contains(other)) continue;
    const bool is_numeric =
        other->values.is_float() || other->values.is_integer();
    if (DescribesQuantization(name.substr(module.size())) ||
        (is_numeric && !scales.empty())) {
      return UnknownLayout(*quantized,
                           "comes with " + other->values.ToString());
    }
  }
  for (const ImportPart& part : parts) {
    const bool needs_scale =
        NeedsScale(part.values) || (MayBeQuantized(part) && !scales.empty());
    if (part.scale || !needs_scale) continue;
    return absl::InvalidArgumentError(absl::StrCat(
        part.ToString(), " is quantized, but the files have no scale such as `",
        ScaleNames(part).front(),
        "`; give all files of the checkpoint, or save the table as floats"));
  }
  return absl::OkStatus();
}

}  // namespace

bool DescribesQuantization(absl::string_view name) {
  const std::string lower = absl::AsciiStrToLower(name);
  return lower.contains("scale") || lower.contains("zero") ||
         lower.contains("absmax");
}

absl::Status FindScales(std::span<ImportPart> parts,
                        std::span<const ImportPart> arrays) {
  std::set<std::pair<absl::string_view, absl::string_view>> own;
  for (const ImportPart& part : parts) own.emplace(part.path, part.values.name);
  ArraysByName others;
  for (const ImportPart& array : arrays) {
    if (own.contains({array.path, array.values.name})) continue;
    others.emplace(array.values.name, &array);
  }
  // Parts of one name are in separate files, each with its own scale.
  const bool is_local =
      parts.size() > 1 && parts[0].values.name == parts[1].values.name;
  std::vector<const ImportPart*> chosen;
  for (const ImportPart& part : parts) {
    PARAMO_ASSIGN_OR_RETURN(chosen.emplace_back(),
                            FindScaleOf(part, others, is_local));
  }
  std::set<const ImportPart*> scales;
  for (size_t first = 0, end = 0; first < parts.size(); first = end) {
    const ImportPart* scale = chosen[first];
    while (end < parts.size() && chosen[end] == scale) ++end;
    if (scale == nullptr) continue;
    if (!scales.insert(scale).second) {
      return UnknownLayout(parts[first],
                           "shares its scale with only some of the parts");
    }
    PARAMO_RETURN_IF_ERROR(
        AttachScale(parts.subspan(first, end - first), *scale));
  }
  return CheckNothingIsLeft(parts, others, scales);
}

}  // namespace paramo::client
