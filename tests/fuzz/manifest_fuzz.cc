// The input is a snapshot manifest without its final checksum. An accepted
// manifest must name only valid files whose sizes do not overflow.
#include "common/hash/crc32c.h"
#include "common/snapshot/manifest.h"
#include "paramo/v1/manifest.pb.h"
#include "tests/fuzz/fuzz_input.h"

PARAMO_FUZZ_TARGET(manifest, const uint8_t* data, size_t size) {
#if GOOGLE_PROTOBUF_VERSION < 4022000
  const google::protobuf::LogSilencer silence;
#endif
  std::string bytes = paramo::fuzz::Input(data, size).Rest();
  const uint32_t checksum = paramo::Crc32c(bytes.data(), bytes.size());
  bytes.append(reinterpret_cast<const char*>(&checksum), sizeof checksum);
  const auto manifest = paramo::DecodeManifest(bytes);
  if (!manifest.ok()) {
    PARAMO_CHECK(absl::IsDataLoss(manifest.status()) ||
                 absl::IsFailedPrecondition(manifest.status()));
    return 0;
  }
  for (const paramo::Chunk& chunk : paramo::AllChunks(*manifest)) {
    PARAMO_CHECK(paramo::CheckBlobKey(chunk.key()).ok());
    PARAMO_CHECK(chunk.file_bytes() / chunk.record_bytes >= chunk.records);
  }
  PARAMO_CHECK(paramo::DecodeManifest(paramo::EncodeManifest(*manifest)).ok());
  return 0;
}
