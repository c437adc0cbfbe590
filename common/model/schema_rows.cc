#include "common/model/schema_rows.h"

#include <algorithm>
#include <cstring>
#include <numeric>

#include "common/base/status.h"
#include "common/codec/byte_floats.h"

namespace paramo::schema_rows {
namespace {

size_t ProfileFloats(const ModelSchema& schema) {
  return FloatsForBytes(schema.format.fields() * kEncodedProfileBytes);
}

absl::Status ReadProfiles(const Reader& read, ModelSchema& schema) {
  PARAMO_ASSIGN_OR_RETURN(const auto floats,
                          ReadArea(read, kProfileArea, ProfileFloats(schema)));
  std::string bytes(floats.size() * kBytesPerFloat, '\0');
  UnpackBytes(floats, bytes);
  return MergeEncodedProfiles(bytes, schema.statistics.columns);
}

}  // namespace

std::vector<float> PackProfiles(const ModelSchema& schema) {
  std::vector<float> floats(ProfileFloats(schema));
  std::string bytes = EncodeProfiles(schema.statistics.columns);
  bytes.resize(floats.size() * kBytesPerFloat);
  PackBytes(bytes, floats);
  return floats;
}

std::vector<uint64_t> AreaKeys(uint64_t area, size_t floats) {
  std::vector<uint64_t> keys((floats + kDim - 1) / kDim);
  std::iota(keys.begin(), keys.end(), area << 32);
  return keys;
}

absl::StatusOr<std::vector<float>> ReadArea(const Reader& read, uint64_t area,
                                            size_t floats) {
  const std::vector<uint64_t> keys = AreaKeys(area, floats);
  PARAMO_ASSIGN_OR_RETURN(std::vector<float> values, read(keys));
  const auto is_valid = [](float x) { return x >= 0 && x < (1 << 24); };
  if (values.size() != keys.size() * kDim ||
      !std::ranges::all_of(values, is_valid)) {
    return absl::DataLossError("the model's schema is damaged");
  }
  values.resize(floats);
  return values;
}

absl::StatusOr<std::string> ReadText(const Reader& read) {
  constexpr float kRowsMax = 1 << 18;  // 768 MiB of text
  PARAMO_ASSIGN_OR_RETURN(const auto header, ReadArea(read, kHeaderArea, 2));
  if (header[1] == 0) return "";
  const auto rows = static_cast<size_t>(std::min(header[1], kRowsMax));
  PARAMO_ASSIGN_OR_RETURN(
      const auto floats,
      ReadArea(read, static_cast<uint64_t>(header[0]), rows * kDim));
  std::string text(floats.size() * kBytesPerFloat, '\0');
  UnpackBytes(floats, text);
  text.resize(std::max<size_t>(1, std::strlen(text.c_str())));
  return text;
}

absl::StatusOr<std::optional<ModelSchema>> ReadSchema(const Reader& read) {
  PARAMO_ASSIGN_OR_RETURN(const std::string text, ReadText(read));
  if (text.empty()) return std::nullopt;
  PARAMO_ASSIGN_OR_RETURN(ModelSchema schema, DecodeSchema(text));
  // Shares are stored plus 1, because a missing row reads as 0.
  PARAMO_ASSIGN_OR_RETURN(schema.unseen,
                          ReadArea(read, kUnseenArea, schema.format.fields()));
  for (float& share : schema.unseen) share -= 1;
  if (std::ranges::min(schema.unseen) < 0) schema.unseen.clear();
  PARAMO_RETURN_IF_ERROR(ReadProfiles(read, schema));
  return schema;
}

}  // namespace paramo::schema_rows
