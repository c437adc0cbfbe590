// The directory of a bundle. The last bytes choose the cut into pieces and the
// size of the key block; the rest is the section's two blocks. Oracle: the
// parts of an accepted bundle cover both blocks exactly and in order.
#include "common/wire/bundle.h"

#include <algorithm>

#include "common/base/check.h"
#include "tests/fuzz/fuzz_input.h"

PARAMO_FUZZ_TARGET(bundle, const uint8_t* data, size_t size) {
  namespace wire = paramo::wire;
  paramo::fuzz::Input input(data, size);
  const size_t piece = 1 + input.Choice(64);
  const size_t key_bytes = input.Choice(256);
  const std::string bytes = input.Rest();
  const paramo::Rope rope = paramo::fuzz::Sliced(bytes, piece);
  wire::SectionView section;
  section.header.codec = wire::kBundleCodec;
  section.keys = {0, std::min(key_bytes, bytes.size())};
  section.values = {section.keys.size, bytes.size() - section.keys.size};

  std::vector<wire::PartView> parts;
  const absl::Status listed = wire::ForEachEntry(
      rope, section,
      [&](const wire::PartView& part) { parts.push_back(part); });
  PARAMO_CHECK(listed.ok() != parts.empty());
  if (!listed.ok()) return 0;
  size_t keys = wire::DirectoryBytes(parts.size());
  size_t values = section.values.offset;
  for (const wire::PartView& part : parts) {
    PARAMO_CHECK(part.keys.offset == keys && part.values.offset == values);
    PARAMO_CHECK(part.keys.size == size_t{8} * part.entry.keys);
    PARAMO_CHECK(part.keys.size > 0);
    keys += part.keys.size;
    values += part.values.size;
  }
  PARAMO_CHECK(keys == section.keys.size && values == bytes.size());
  return 0;
}
