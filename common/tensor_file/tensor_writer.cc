#include "common/tensor_file/tensor_writer.h"

#include <cerrno>
#include <cstdio>
#include <fstream>

#include "absl/cleanup/cleanup.h"
#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/str_format.h"
#include "absl/strings/str_join.h"
#include "common/base/status.h"
#include "common/codec/codec.h"
#include "common/tensor_file/npz.h"

namespace paramo {
namespace {

using Producer = absl::FunctionRef<absl::Status(FloatSink)>;

using HalfSink = absl::FunctionRef<absl::Status(absl::Span<const uint16_t>)>;

bool Has16BitStorage(const TensorLayout& layout) {
  return layout.storage == "f16" || layout.storage == "bf16";
}

// The conversion is exact, because the values come from a table of that format.
absl::Status ProduceHalves(absl::string_view storage, Producer produce,
                           HalfSink sink) {
  PARAMO_ASSIGN_OR_RETURN(const Codec* codec, FindCodec(storage));
  std::vector<uint16_t> halves;
  return produce([&](absl::Span<const float> values) {
    halves.resize(values.size());
    codec->encode(values.data(), static_cast<uint32_t>(values.size()),
                  /*seed=*/0, reinterpret_cast<uint8_t*>(halves.data()));
    return sink(halves);
  });
}

absl::Status WriteNpz(const std::string& path, const TensorLayout& layout,
                      Producer produce) {
  PARAMO_ASSIGN_OR_RETURN(auto npz, NpzWriter::Create(path));
  for (const auto& [name, keys] : layout.key_arrays) {
    PARAMO_RETURN_IF_ERROR(npz->Begin(name, "<u8", {keys.size()}));
    if (!keys.empty()) PARAMO_RETURN_IF_ERROR(npz->Append(keys));
  }
  const bool f16 = layout.storage == "f16";
  PARAMO_RETURN_IF_ERROR(
      npz->Begin(layout.name, f16 ? "<f2" : "<f4", layout.shape));
  const auto append = [&](auto values) { return npz->Append(values); };
  PARAMO_RETURN_IF_ERROR(f16 ? ProduceHalves(layout.storage, produce, append)
                             : produce(append));
  return npz->Finish(layout.metadata.empty() ? ""
                                             : MetadataToJson(layout.metadata));
}

std::string SafetensorsHeader(const TensorLayout& layout) {
  std::string json;
  uint64_t offset = 0;
  const auto add = [&](const std::string& name, absl::string_view dtype,
                       uint64_t bytes, const std::vector<uint64_t>& shape) {
    for (uint64_t extent : shape) bytes *= extent;
    absl::StrAppendFormat(
        &json, R"(%s"%s":{"dtype":"%s","shape":[%s],"data_offsets":[%d,%d]})",
        json.empty() ? "{" : ",", name, dtype, absl::StrJoin(shape, ","),
        offset, offset + bytes);
    offset += bytes;
  };
  for (const auto& [name, keys] : layout.key_arrays) {
    add(name, "U64", sizeof(uint64_t), {keys.size()});
  }
  TensorMetadata metadata = layout.metadata;
  if (Has16BitStorage(layout)) {
    add(layout.name, absl::AsciiStrToUpper(layout.storage), sizeof(uint16_t),
        layout.shape);
    metadata[kStorageMetadataKey] = layout.storage;
  } else {
    add(layout.name, "F32", sizeof(float), layout.shape);
  }
  if (!metadata.empty()) {
    json += R"(,"__metadata__":)" + MetadataToJson(metadata);
  }
  json += "}";
  // Readers that map the file need aligned data.
  const uint64_t length = (json.size() + 7) / 8 * 8;
  json.resize(length, ' ');
  return std::string(reinterpret_cast<const char*>(&length), 8) + json;
}

absl::Status WriteSafetensors(const std::string& path,
                              const TensorLayout& layout, Producer produce) {
  const std::string part = path + ".part";
  const absl::Cleanup remove_part = [&] { std::remove(part.c_str()); };
  std::ofstream file(part, std::ios::binary);
  const auto write = [&](const auto& items) {
    file.write(reinterpret_cast<const char*>(items.data()),
               items.size() * sizeof(*items.data()));
    return file ? absl::OkStatus() : ErrnoStatus(errno, "cannot write " + path);
  };
  PARAMO_RETURN_IF_ERROR(write(SafetensorsHeader(layout)));
  for (const TensorLayout::Keys& array : layout.key_arrays) {
    PARAMO_RETURN_IF_ERROR(write(array.keys));
  }
  PARAMO_RETURN_IF_ERROR(Has16BitStorage(layout)
                             ? ProduceHalves(layout.storage, produce, write)
                             : produce(write));
  file.close();
  if (!file || std::rename(part.c_str(), path.c_str()) != 0) {
    return ErrnoStatus(errno, "cannot write " + path);
  }
  return absl::OkStatus();
}

}  // namespace

absl::Status CheckTensorFileName(const std::string& path) {
  if (absl::EndsWithIgnoreCase(path, ".npz") ||
      absl::EndsWithIgnoreCase(path, ".safetensors")) {
    return absl::OkStatus();
  }
  return absl::InvalidArgumentError(
      "the file name must end in .npz or .safetensors");
}

absl::Status WriteTensorFile(const std::string& path,
                             const TensorLayout& layout, Producer produce) {
  PARAMO_RETURN_IF_ERROR(CheckTensorFileName(path));
  return absl::EndsWithIgnoreCase(path, ".npz")
             ? WriteNpz(path, layout, produce)
             : WriteSafetensors(path, layout, produce);
}

}  // namespace paramo
