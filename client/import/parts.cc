#include "client/import/parts.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <limits>
#include <optional>
#include <set>
#include <span>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/import/scaler.h"
#include "client/import/scales.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "common/tensor_file/tensor_file.h"

namespace paramo::client {
namespace {

// 256 KiB of floats, which stay in the second-level cache.
constexpr uint64_t kFloatsPerPiece = 1 << 16;

// Keeps the last file open, because its header may list thousands of arrays.
class LastFile {
 public:
  absl::StatusOr<const TensorFile*> Open(const std::string& path) {
    if (!file_ || path != path_) {
      PARAMO_ASSIGN_OR_RETURN(file_, TensorFile::Open(path));
      path_ = path;
    }
    return &*file_;
  }

 private:
  std::string path_;
  std::optional<TensorFile> file_;
};

// Visits consecutive parts, and keeps its place in a scale that they share.
class PartSequence {
 public:
  absl::Status Visit(const ImportPart& part, PartVisitor visit) {
    PARAMO_RETURN_IF_ERROR(OpenScale(part));
    PARAMO_ASSIGN_OR_RETURN(const TensorFile* file, file_.Open(part.path));
    PARAMO_ASSIGN_OR_RETURN(ArrayReader reader, file->Read(part.values));
    return visit(part.values, [&](std::span<float> values) {
      PARAMO_RETURN_IF_ERROR(reader.Read(values));
      return scaler_ ? scaler_->Apply(values) : absl::OkStatus();
    });
  }

 private:
  absl::Status OpenScale(const ImportPart& part) {
    if (scaler_ && part.scale && part.scale->path == scale_.path &&
        part.scale->array.name == scale_.array) {
      return absl::OkStatus();
    }
    scaler_.reset();
    if (!part.scale) return absl::OkStatus();
    scale_ = {part.scale->path, part.scale->array.name};
    PARAMO_ASSIGN_OR_RETURN(const TensorFile* file,
                            scale_file_.Open(scale_.path));
    PARAMO_ASSIGN_OR_RETURN(ArrayReader reader, file->Read(part.scale->array));
    scaler_.emplace(*part.scale, SparseDim(part.values), std::move(reader));
    return absl::OkStatus();
  }

  LastFile file_;
  LastFile scale_file_;
  PartName scale_;
  std::optional<Scaler> scaler_;  // reads from `scale_file_`
};

absl::StatusOr<std::vector<ImportPart>> ReadHeaders(
    std::span<const PartName> names) {
  std::vector<ImportPart> parts;
  LastFile last;
  for (const PartName& name : names) {
    const absl::StatusOr<const TensorFile*> file = last.Open(name.path);
    if (!file.ok()) return Annotate(file.status(), name.path);
    const ArrayHeader* values = (*file)->Find(name.array);
    if (values == nullptr) {
      return absl::NotFoundError(
          absl::StrCat(name.path, " has no array `", name.array, "`"));
    }
    parts.push_back({name.path, *values});
  }
  return parts;
}

// Compares the bits without the sign, which order as the magnitudes do, with
// infinity and NaN last. The compiler vectorizes this loop.
float LargestMagnitude(std::span<const float> values) {
  int32_t largest = 0;
  for (const float value : values) {
    largest = std::max(largest, std::bit_cast<int32_t>(value) &
                                    std::numeric_limits<int32_t>::max());
  }
  return std::bit_cast<float>(largest);
}

// `values` begin at element `first` of `array`, and one of them is not finite.
absl::Status NotFiniteError(const ArrayHeader& array, uint64_t first,
                            std::span<const float> values) {
  const auto bad = std::ranges::find_if(
      values, [](float value) { return !std::isfinite(value); });
  const uint64_t element = first + (bad - values.begin());
  const uint64_t rows = array.shape.empty() ? 1 : array.shape[0];
  return absl::InvalidArgumentError(absl::StrCat(
      array.ToString(), " has a value in row ",
      element / (array.elements / rows), " that is ", *bad, " as float32"));
}

}  // namespace

std::string ImportPart::ToString() const {
  return absl::StrCat(values.ToString(), " of ", path);
}

uint32_t SparseDim(const ArrayHeader& values) {
  if (values.shape.size() == 1) return 1;
  return values.shape.size() == 2 && values.shape[1] <= kDimMax
             ? values.shape[1]
             : 0;
}

absl::StatusOr<std::vector<ImportPart>> FindParts(
    std::span<const PartName> names, std::span<const PartName> others) {
  PARAMO_ASSIGN_OR_RETURN(std::vector<ImportPart> parts, ReadHeaders(names));
  PARAMO_RETURN_IF_ERROR(CheckParts(parts));
  PARAMO_ASSIGN_OR_RETURN(const auto arrays, ReadHeaders(others));
  PARAMO_RETURN_IF_ERROR(FindScales(parts, arrays));
  return parts;
}

absl::Status CheckParts(std::span<const ImportPart> parts) {
  if (parts.empty()) return absl::InvalidArgumentError("there are no parts");
  std::set<std::pair<std::string, std::string>> seen;
  for (const ImportPart& part : parts) {
    std::string problem;
    if (!seen.emplace(part.path, part.values.name).second) {
      problem = "is given twice";
    } else if (part.values.kind == ArrayHeader::Kind::kUnsupported) {
      problem =
          "has an unsupported element type; convert it to float32, and "
          "multiply it by any scale";
    } else if (SparseDim(part.values) == 0) {
      problem = absl::StrCat(
          "must have the shape [rows, dim] with a dim of 1 to ", kDimMax);
    } else if (SparseDim(part.values) != SparseDim(parts.front().values)) {
      problem = "has another width than " + parts.front().ToString();
    }
    if (!problem.empty()) {
      return absl::InvalidArgumentError(
          absl::StrCat(part.ToString(), " ", problem));
    }
  }
  return absl::OkStatus();
}

absl::Status ForEachPart(std::span<const ImportPart> parts, PartVisitor visit) {
  const bool has_one_file = std::ranges::all_of(
      parts, [&](const auto& part) { return part.path == parts[0].path; });
  PartSequence sequence;
  for (const ImportPart& part : parts) {
    const absl::Status status = sequence.Visit(part, visit);
    if (!status.ok())
      return has_one_file ? status : Annotate(status, part.path);
  }
  return absl::OkStatus();
}

absl::Status ForEachPiece(std::span<const ImportPart> parts,
                          PieceVisitor visit) {
  std::vector<float> values;
  return ForEachPart(parts, [&](const ArrayHeader& array, PartReader read) {
    for (uint64_t done = 0; done < array.elements; done += values.size()) {
      values.resize(std::min(array.elements - done, kFloatsPerPiece));
      PARAMO_RETURN_IF_ERROR(read(std::span(values)));
      PARAMO_RETURN_IF_ERROR(visit(array, done, values));
    }
    return absl::OkStatus();
  });
}

absl::StatusOr<float> FindLargestMagnitude(std::span<const ImportPart> parts) {
  float largest = 0;
  const auto check = [&](const ArrayHeader& array, uint64_t first,
                         std::span<const float> values) {
    const float magnitude = LargestMagnitude(values);
    if (!std::isfinite(magnitude)) return NotFiniteError(array, first, values);
    largest = std::max(largest, magnitude);
    return absl::OkStatus();
  };
  PARAMO_RETURN_IF_ERROR(ForEachPiece(parts, check));
  return largest;
}

}  // namespace paramo::client
