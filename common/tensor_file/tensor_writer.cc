#include "common/tensor_file/tensor_writer.h"

#include <algorithm>
#include <array>
#include <cerrno>
#include <cstdio>
#include <fstream>
#include <functional>
#include <span>

#include "absl/cleanup/cleanup.h"
#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/str_format.h"
#include "common/base/status.h"
#include "common/codec/codec.h"
#include "common/config/json.h"
#include "common/tensor_file/npz.h"

namespace paramo {
namespace {

using Producer = absl::FunctionRef<absl::Status(FloatSink)>;

bool IsSafetensors(const std::string& path) {
  return absl::EndsWithIgnoreCase(path, ".safetensors");
}

uint64_t ElementBytes(const OutputArray& array) {
  if (array.dtype == "U64") return 8;
  if (array.dtype == "F32") return 4;
  return array.dtype == "U8" ? 1 : 2;
}

// The conversion is exact, because the values come from a table of that format.
absl::Status ProduceHalves(absl::string_view storage, Producer produce,
                           ByteSink sink) {
  PARAMO_ASSIGN_OR_RETURN(const Codec* codec, FindCodec(storage));
  std::vector<uint8_t> halves;
  return produce([&](std::span<const float> values) {
    halves.resize(values.size() * sizeof(uint16_t));
    codec->encode(values.data(), static_cast<uint32_t>(values.size()),
                  /*seed=*/0, halves.data());
    return sink(halves.data(), halves.size());
  });
}

absl::Status WriteNpz(const std::string& path,
                      const std::vector<OutputArray>& arrays,
                      const TensorMetadata& metadata) {
  PARAMO_ASSIGN_OR_RETURN(auto npz, NpzWriter::Create(path));
  for (const OutputArray& array : arrays) {
    const std::string dtype = absl::StrFormat(
        "%s%c%d", array.dtype == "U8" ? "|" : "<",
        absl::ascii_tolower(array.dtype[0]), ElementBytes(array));
    PARAMO_RETURN_IF_ERROR(npz->Begin(array.name, dtype, array.shape));
    PARAMO_RETURN_IF_ERROR(array.produce([&](const void* data, size_t bytes) {
      return npz->WriteData(data, bytes);
    }));
  }
  return npz->Finish(metadata.empty() ? "" : MetadataToJson(metadata));
}

std::string SafetensorsHeader(const std::vector<OutputArray>& arrays,
                              const TensorMetadata& metadata) {
  JsonValue header = JsonValue::Object();
  uint64_t offset = 0;
  for (const OutputArray& array : arrays) {
    uint64_t bytes = ElementBytes(array);
    for (uint64_t extent : array.shape) bytes *= extent;
    const std::array offsets = {offset, offset + bytes};
    header.Set(array.name, JsonValue::Object(
                               {{"dtype", array.dtype},
                                {"shape", JsonValue::Array(array.shape)},
                                {"data_offsets", JsonValue::Array(offsets)}}));
    offset += bytes;
  }
  if (!metadata.empty()) {
    header.Set("__metadata__",
               JsonValue::Object({metadata.begin(), metadata.end()}));
  }
  std::string json = header.DumpCompact();
  const uint64_t length = (json.size() + 7) / 8 * 8;
  json.resize(length, ' ');
  return std::string(reinterpret_cast<const char*>(&length), 8) + json;
}

// Readers that map the file need aligned data, so the header is padded and wide
// elements come first.
absl::Status WriteSafetensors(const std::string& path,
                              std::vector<OutputArray> arrays,
                              const TensorMetadata& metadata) {
  std::ranges::stable_sort(arrays, std::greater(), ElementBytes);
  const std::string part = path + ".part";
  const absl::Cleanup remove_part = [&] { std::remove(part.c_str()); };
  std::ofstream file(part, std::ios::binary);
  const auto write = [&](const void* data, size_t bytes) {
    if (bytes > 0) file.write(static_cast<const char*>(data), bytes);
    return file ? absl::OkStatus() : ErrnoStatus(errno, "cannot write " + path);
  };
  const std::string header = SafetensorsHeader(arrays, metadata);
  PARAMO_RETURN_IF_ERROR(write(header.data(), header.size()));
  for (const OutputArray& array : arrays) {
    PARAMO_RETURN_IF_ERROR(array.produce(write));
  }
  file.close();
  if (!file || std::rename(part.c_str(), path.c_str()) != 0) {
    return ErrnoStatus(errno, "cannot write " + path);
  }
  return absl::OkStatus();
}

}  // namespace

absl::Status CheckTensorFileName(const std::string& path) {
  if (absl::EndsWithIgnoreCase(path, ".npz") || IsSafetensors(path)) {
    return absl::OkStatus();
  }
  return absl::InvalidArgumentError(
      "the file name must end in .npz or .safetensors");
}

absl::Status WriteTensorFile(const std::string& path,
                             const TensorLayout& layout, Producer produce) {
  PARAMO_RETURN_IF_ERROR(CheckTensorFileName(path));
  std::vector<OutputArray> arrays;
  arrays.reserve(layout.key_arrays.size() + 1);
  for (const auto& [name, keys] : layout.key_arrays) {
    arrays.push_back(OutputArray::Of(name, "U64", {keys.size()}, keys));
  }
  const bool halves = layout.storage == "f16" ||
                      (layout.storage == "bf16" && IsSafetensors(path));
  arrays.push_back(
      {layout.name, halves ? absl::AsciiStrToUpper(layout.storage) : "F32",
       layout.shape, [&](ByteSink sink) {
         if (halves) return ProduceHalves(layout.storage, produce, sink);
         return produce([&](std::span<const float> values) {
           return sink(values.data(), values.size() * sizeof(float));
         });
       }});
  TensorMetadata metadata = layout.metadata;
  if (halves && IsSafetensors(path)) {
    metadata[kStorageMetadataKey] = layout.storage;
  }
  return WriteArrays(path, arrays, metadata);
}

absl::Status WriteArrays(const std::string& path,
                         const std::vector<OutputArray>& arrays,
                         const TensorMetadata& metadata) {
  return IsSafetensors(path) ? WriteSafetensors(path, arrays, metadata)
                             : WriteNpz(path, arrays, metadata);
}

}  // namespace paramo
