#include "client/cli/commands/import_source.h"

#include <fnmatch.h>

#include <algorithm>
#include <span>
#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "client/cli/commands/import_ids.h"
#include "client/cli/commands/import_order.h"
#include "client/import/scales.h"
#include "common/base/sort_by_key.h"
#include "common/base/status.h"
#include "common/config/value.h"
#include "common/tensor_file/tensor_file.h"

namespace paramo::cli {
namespace {

using client::ImportPart;

constexpr uint64_t kElementsPerRead = 1 << 18;
constexpr size_t kArraysListedMax = 20;

// Lists the largest arrays first, because embeddings are usually among them.
absl::Status SelectionError(const TensorFile& file, std::string message) {
  std::vector<ArrayHeader> arrays = file.arrays();
  std::stable_sort(arrays.begin(), arrays.end(),
                   [](const ArrayHeader& a, const ArrayHeader& b) {
                     return a.elements > b.elements;
                   });
  absl::StrAppend(&message, "\nThe file contains:");
  for (size_t i = 0; i < std::min(arrays.size(), kArraysListedMax); ++i) {
    absl::StrAppend(&message, "\n  ", arrays[i].ToString());
  }
  if (arrays.size() > kArraysListedMax) {
    absl::StrAppend(&message, "\n  and ", arrays.size() - kArraysListedMax,
                    " more");
  }
  return absl::InvalidArgumentError(message);
}

absl::StatusOr<const ArrayHeader*> Named(const TensorFile& file,
                                         const std::string& name) {
  if (const ArrayHeader* array = file.Find(name)) return array;
  std::vector<std::string> names;
  for (const ArrayHeader& array : file.arrays()) names.push_back(array.name);
  return SelectionError(file, absl::StrCat("there is no array `", name, "`",
                                           Suggest(name, names)));
}

absl::StatusOr<const ArrayHeader*> ChooseValues(const TensorFile& file,
                                                const std::string& name) {
  if (!name.empty()) return Named(file, name);
  if (file.Find("indptr") != nullptr ||
      (file.Find("row") != nullptr && file.Find("col") != nullptr)) {
    return absl::InvalidArgumentError(
        "the file holds a SciPy sparse matrix; save matrix.toarray() instead");
  }
  for (const char* usual : {"values", "value"}) {
    if (const ArrayHeader* array = file.Find(usual)) return array;
  }
  std::vector<const ArrayHeader*> candidates;
  for (const ArrayHeader& array : file.arrays()) {
    // Integer matrices count, so that quantized weights are not passed over in
    // favor of their scales.
    const bool matrix = array.shape.size() > 1 && array.shape[1] > 1;
    if (matrix || (array.is_float() && !array.shape.empty()) ||
        file.arrays().size() == 1) {
      candidates.push_back(&array);
    }
  }
  if (candidates.size() == 1) return candidates.front();
  return SelectionError(file, "choose the values with --array NAME");
}

// Returns null if rows are keyed by their numbers.
absl::StatusOr<const ArrayHeader*> ChooseKeys(
    const TensorFile& file, const ArrayHeader& values,
    const ImportSelection& selection) {
  if (!selection.keys.empty()) return Named(file, selection.keys);
  if (selection.row_numbers || values.shape.empty()) return nullptr;
  if (const ArrayHeader* keys = file.Find("keys")) return keys;
  for (const ArrayHeader& array : file.arrays()) {
    const bool is_quantized = values.element_bytes == 1;
    if (&array == &values ||
        (is_quantized && client::DescribesQuantization(array.name))) {
      continue;
    }
    PARAMO_ASSIGN_OR_RETURN(const bool ids,
                            MayHoldIds(file, array, values.shape[0]));
    if (!ids) continue;
    const bool usable = array.is_integer() && array.elements == values.shape[0];
    return absl::InvalidArgumentError(absl::StrCat(
        array.ToString(), " may hold the keys of ", values.ToString(),
        usable ? "; give --keys NAME to use it, or --row-numbers"
               : ", but keys must be one integer per row; save them as "
                 "keys=ids.astype(numpy.uint64), or give --row-numbers"));
  }
  return nullptr;
}

absl::StatusOr<std::vector<uint64_t>> ReadKeys(const TensorFile& file,
                                               const ArrayHeader& array) {
  std::vector<uint64_t> keys;
  if (array.elements == 0) return keys;  // NumPy saves [] as float64
  if (!array.is_integer()) {
    return absl::InvalidArgumentError(
        absl::StrCat("the keys ", array.ToString(),
                     " must be integers; convert them or give --row-numbers"));
  }
  PARAMO_ASSIGN_OR_RETURN(ArrayReader reader, file.Read(array));
  while (keys.size() < array.elements) {
    const size_t done = keys.size();
    keys.resize(std::min(array.elements, done + kElementsPerRead));
    PARAMO_RETURN_IF_ERROR(reader.Read(std::span(keys).subspan(done)));
  }
  for (size_t i = 0; i < keys.size(); ++i) {
    if (array.kind == ArrayHeader::Kind::kSigned && keys[i] > INT64_MAX) {
      return absl::InvalidArgumentError(absl::StrCat(
          array.ToString(), " has the negative key ",
          static_cast<int64_t>(keys[i]), " in row ", i,
          "; remove padding, or save hashes as keys.view(numpy.uint64)"));
    }
  }
  return keys;
}

absl::Status CheckDistinct(std::vector<uint64_t> keys) {
  SortByKey(std::span(keys), [](Key key) { return key; });
  const auto repeated = std::adjacent_find(keys.begin(), keys.end());
  if (repeated == keys.end()) return absl::OkStatus();
  return absl::InvalidArgumentError(
      absl::StrCat("key ", *repeated, " occurs more than once"));
}

bool IsUint64(const ArrayHeader& array) {
  return array.kind == ArrayHeader::Kind::kUnsigned && array.element_bytes == 8;
}

// Returns the keys that a delta removes. A delta of release 0.2.0 or of another
// program names no base, so it must be told from a column that flags rows.
absl::StatusOr<std::vector<uint64_t>> ReadDeleted(const TensorFile& file,
                                                  const ArrayHeader& keys,
                                                  const ImportSource& source) {
  const ArrayHeader* array = file.Find("deleted");
  if (array == nullptr || array->elements == 0) return std::vector<uint64_t>();
  if (source.origin && source.origin->since_id != 0) {
    return ReadKeys(file, *array);
  }
  absl::Status refusal = absl::InvalidArgumentError(absl::StrCat(
      array->ToString(),
      " is not clearly a list of keys to delete. If it flags rows, save the "
      "file without it and without those rows; for a delta, save only "
      "`values`, `keys` and an ascending `deleted`, the last two as uint64"));
  if (!array->is_integer() || array->shape.size() != 1) return refusal;
  PARAMO_ASSIGN_OR_RETURN(auto deleted, ReadKeys(file, *array));
  if (!CheckDistinct(deleted).ok()) return refusal;
  if (deleted.size() != keys.elements) return deleted;
  const auto is_deleted = [&](uint64_t key) {
    return std::ranges::binary_search(deleted, key);
  };
  const bool as_exported = file.arrays().size() == 3 && IsUint64(keys) &&
                           IsUint64(*array) &&
                           std::ranges::is_sorted(deleted) &&
                           std::ranges::none_of(*source.keys, is_deleted);
  if (!as_exported) return refusal;
  return deleted;
}

// `arrays` are those of all files.
absl::StatusOr<ImportSource> ReadOneArray(const std::string& path,
                                          const ImportSelection& selection,
                                          std::vector<ImportPart> arrays) {
  PARAMO_ASSIGN_OR_RETURN(const TensorFile file, TensorFile::Open(path));
  PARAMO_ASSIGN_OR_RETURN(const ArrayHeader* values,
                          ChooseValues(file, selection.array));
  PARAMO_ASSIGN_OR_RETURN(const ArrayHeader* keys,
                          ChooseKeys(file, *values, selection));
  ImportSource source;
  source.parts = {{path, *values}};
  source.storage = file.storage();
  if (keys != nullptr) {
    if (values->shape.empty() || keys->elements != values->shape[0]) {
      return absl::InvalidArgumentError(
          absl::StrCat(keys->ToString(), " must have one key per row of ",
                       values->ToString()));
    }
    PARAMO_ASSIGN_OR_RETURN(source.keys, ReadKeys(file, *keys));
    PARAMO_RETURN_IF_ERROR(CheckDistinct(*source.keys));
    // Only the layout of `paramo snapshot export --since` deletes rows.
    if (keys->name == "keys" && values->name == "values") {
      PARAMO_ASSIGN_OR_RETURN(source.origin, ReadExportOrigin(file.metadata()));
      PARAMO_ASSIGN_OR_RETURN(source.deleted, ReadDeleted(file, *keys, source));
    }
    std::erase_if(arrays, [&](const ImportPart& array) {
      return array.values.name == keys->name || array.values.name == "deleted";
    });
  }
  PARAMO_RETURN_IF_ERROR(client::FindScales(source.parts, arrays));
  return source;
}

bool HasPattern(const ImportSelection& selection) {
  return absl::StrContains(selection.array, '*');
}

// Appends the arrays of one file that match the pattern, or else its values.
absl::Status AppendParts(const std::string& path,
                         const ImportSelection& selection,
                         std::vector<ImportPart>& parts) {
  PARAMO_ASSIGN_OR_RETURN(const TensorFile file, TensorFile::Open(path));
  std::vector<const ArrayHeader*> chosen;
  if (HasPattern(selection)) {
    for (const ArrayHeader& array : file.arrays()) {
      if (::fnmatch(selection.array.c_str(), array.name.c_str(), 0) == 0) {
        chosen.push_back(&array);
      }
    }
  } else {
    PARAMO_ASSIGN_OR_RETURN(chosen.emplace_back(),
                            ChooseValues(file, selection.array));
  }
  for (const ArrayHeader* values : chosen) {
    PARAMO_ASSIGN_OR_RETURN(const ArrayHeader* keys,
                            ChooseKeys(file, *values, selection));
    if (keys != nullptr) {
      return absl::InvalidArgumentError(
          absl::StrCat(values->ToString(), " has the keys ", keys->ToString(),
                       "; import arrays with keys one at a time"));
    }
    parts.push_back({path, *values});
  }
  return absl::OkStatus();
}

// Returns the names that number the parts: of the arrays for a pattern, and
// otherwise of the files.
absl::StatusOr<std::vector<std::string>> NumberedNames(
    const std::vector<ImportPart>& parts, const ImportSelection& selection) {
  if (parts.size() < 2) {
    const std::string found =
        parts.empty() ? "no array; it must match whole names"
                      : "only " + parts.front().ToString() +
                            "; give the files of all parts, or its full name";
    return absl::InvalidArgumentError(
        absl::StrCat("--array '", selection.array, "' matches ", found));
  }
  std::vector<std::string> names;
  for (const ImportPart& part : parts) {
    if (!HasPattern(selection) && part.values.name != parts[0].values.name) {
      return absl::InvalidArgumentError(absl::StrCat(
          parts[0].ToString(), " and ", part.ToString(),
          " have different names; select the parts with a pattern, such as "
          "--array 'shard_*.weight'"));
    }
    names.push_back(HasPattern(selection) ? part.values.name : part.path);
  }
  return names;
}

absl::StatusOr<ImportSource> ReadParts(std::span<const std::string> paths,
                                       const ImportSelection& selection,
                                       std::span<const ImportPart> arrays) {
  std::vector<ImportPart> parts;
  for (const std::string& path : paths) {
    const absl::Status status = AppendParts(path, selection, parts);
    if (!status.ok()) return paths.size() > 1 ? Annotate(status, path) : status;
  }
  PARAMO_ASSIGN_OR_RETURN(const auto names, NumberedNames(parts, selection));
  PARAMO_ASSIGN_OR_RETURN(const auto order, OrderByNumber(names));
  ImportSource source;
  for (const size_t i : order) source.parts.push_back(std::move(parts[i]));
  PARAMO_RETURN_IF_ERROR(client::CheckParts(source.parts));
  PARAMO_RETURN_IF_ERROR(client::FindScales(source.parts, arrays));
  return source;
}

absl::StatusOr<std::vector<ImportPart>> ListArrays(
    std::span<const std::string> paths) {
  std::vector<ImportPart> arrays;
  for (const std::string& path : paths) {
    const absl::StatusOr<TensorFile> file = TensorFile::Open(path);
    if (!file.ok()) {
      return paths.size() > 1 ? Annotate(file.status(), path) : file.status();
    }
    for (const ArrayHeader& array : file->arrays()) {
      arrays.push_back({path, array});
    }
  }
  return arrays;
}

absl::StatusOr<ImportSource> SelectArrays(std::span<const std::string> paths,
                                          const ImportSelection& selection) {
  const bool may_have_parts = paths.size() > 1 || HasPattern(selection);
  if (may_have_parts) PARAMO_RETURN_IF_ERROR(CheckSeriesAreComplete(paths));
  PARAMO_ASSIGN_OR_RETURN(const auto arrays, ListArrays(paths));
  if (!may_have_parts) return ReadOneArray(paths.front(), selection, arrays);
  // A checkpoint may have a quantized array and its scale in different files.
  const auto is_named = [&](const ImportPart& array) {
    return array.values.name == selection.array;
  };
  if (std::ranges::count_if(arrays, is_named) == 1) {
    const ImportPart& named = *std::ranges::find_if(arrays, is_named);
    if (named.values.element_bytes == 1) {
      return ReadOneArray(named.path, selection, arrays);
    }
  }
  return ReadParts(paths, selection, arrays);
}

}  // namespace

absl::StatusOr<ImportSource> ReadImportSource(
    std::span<const std::string> paths, const ImportSelection& selection) {
  PARAMO_ASSIGN_OR_RETURN(ImportSource source, SelectArrays(paths, selection));
  PARAMO_ASSIGN_OR_RETURN(source.magnitude_max,
                          client::FindLargestMagnitude(source.parts));
  return source;
}

}  // namespace paramo::cli
