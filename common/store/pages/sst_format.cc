#include "common/store/pages/sst_format.h"

#include <array>
#include <cstring>

#include "common/hash/hash128.h"
#include "common/store/big_endian.h"

namespace paramo::sst {
namespace {

constexpr size_t kTrailerBytes = 5;  // compression u8, checksum u32
// File u64 and page u32. Data blocks append RocksDB's sequence number and type.
constexpr size_t kKeyBytes = 12;
constexpr size_t kDataKeyBytes = kKeyBytes + 8;
// A block holds one page, or up to 4 KiB of pages that take 36 bytes or more.
constexpr size_t kPagesPerBlockMax = 128;

template <typename Integer>
Integer LoadLittleEndian(const char* bytes) {
  Integer value = 0;
  std::memcpy(&value, bytes, sizeof(value));
  return value;
}

// Consumes bytes from the front. After an error ok() stays false, and results
// are meaningless but safe to use.
class Decoder {
 public:
  explicit Decoder(absl::string_view bytes) : rest_(bytes) {}

  bool ok() const { return ok_; }
  bool more() const { return ok_ && !rest_.empty(); }

  uint64_t Varint() {
    uint64_t value = 0;
    for (int shift = 0; shift < 64 && !rest_.empty(); shift += 7) {
      const auto byte = static_cast<uint8_t>(Bytes(1)[0]);
      value |= uint64_t{byte & 0x7fU} << shift;
      if (byte < 0x80) return value;
    }
    ok_ = false;
    return 0;
  }

  absl::string_view Bytes(uint64_t count) {
    ok_ &= count <= rest_.size();
    const absl::string_view bytes = rest_.substr(0, count);
    rest_.remove_prefix(bytes.size());
    return bytes;
  }

  // A key that repeats the first `shared` bytes of the previous one.
  absl::string_view Key(uint64_t shared, uint64_t unshared) {
    const absl::string_view suffix = Bytes(unshared);
    ok_ &= shared <= key_bytes_ && shared + unshared <= key_.size();
    if (!ok_) return {};
    key_bytes_ = shared + suffix.copy(key_.data() + shared, unshared);
    return {key_.data(), key_bytes_};
  }

  BlockRange Handle() {
    const uint64_t offset = Varint();
    return Range(offset, Varint() + kTrailerBytes);
  }

  // The block behind `previous`, given as a zigzag difference of their sizes.
  BlockRange HandleAfter(BlockRange previous) {
    const uint64_t zigzag = Varint();
    return Range(uint64_t{previous.offset} + previous.bytes,
                 previous.bytes + ((zigzag >> 1) ^ -(zigzag & 1)));
  }

 private:
  BlockRange Range(uint64_t offset, uint64_t bytes) {
    const BlockRange range = {offset, bytes};
    ok_ &= range.offset == offset && range.bytes == bytes;
    return range;
  }

  absl::string_view rest_;
  bool ok_ = true;
  std::array<char, kDataKeyBytes> key_{};
  size_t key_bytes_ = 0;
};

// Drops the restart offsets and their count, whose top four bits are flags.
absl::string_view EntriesOf(absl::string_view block) {
  if (block.size() < sizeof(uint32_t)) return {};
  const uint64_t restarts =
      LoadLittleEndian<uint32_t>(block.end() - sizeof(uint32_t)) & 0x0fffffff;
  const uint64_t tail = (restarts + 1) * sizeof(uint32_t);
  return block.substr(0, tail > block.size() ? 0 : block.size() - tail);
}

// Negative if the page's key sorts before `key`.
int ComparePage(uint64_t file, uint32_t page, absl::string_view key) {
  std::array<char, kKeyBytes> own{};
  StoreBigEndian(file, own.data());
  StoreBigEndian(page, own.data() + sizeof(file));
  return absl::string_view(own.data(), own.size())
      .compare(key.substr(0, kKeyBytes));
}

}  // namespace

std::optional<BlockRange> ParseFooter(absl::string_view footer) {
  constexpr char kXxh3 = 4;
  constexpr size_t kHandlesBytes = 40;
  constexpr uint64_t kMagic = 0x88e241b785f4cff7;
  if (footer.size() != kFooterBytes || footer[0] != kXxh3 ||
      LoadLittleEndian<uint32_t>(&footer[1 + kHandlesBytes]) > kFormatVersion ||
      LoadLittleEndian<uint64_t>(footer.end() - sizeof(kMagic)) != kMagic) {
    return std::nullopt;
  }
  Decoder handles(footer.substr(1, kHandlesBytes));
  handles.Handle();  // of the metadata
  const BlockRange index = handles.Handle();
  return handles.ok() ? std::optional(index) : std::nullopt;
}

std::optional<absl::string_view> VerifyBlock(absl::string_view bytes) {
  if (bytes.size() <= kTrailerBytes) return std::nullopt;
  const size_t size = bytes.size() - kTrailerBytes;
  const bool compressed = bytes[size] != 0;
  if (compressed || static_cast<uint32_t>(HashBytes64(bytes.data(), size)) !=
                        LoadLittleEndian<uint32_t>(&bytes[size + 1])) {
    return std::nullopt;
  }
  return bytes.substr(0, size);
}

// An entry's key is at least the last key of its block, and below the next.
std::optional<std::vector<BlockRange>> ParseIndex(absl::string_view block,
                                                  uint64_t file) {
  // The entries of an aligned file have a value length and a whole handle. In
  // other files the third byte is the highest one of the file number, so zero.
  const bool aligned = block.size() > 2 && block[2] != 0;
  std::vector<BlockRange> pages;
  BlockRange range = {};
  Decoder entries(EntriesOf(block));
  while (entries.more()) {
    const uint64_t shared = entries.Varint();
    const uint64_t unshared = entries.Varint();
    if (aligned) entries.Varint();
    const absl::string_view limit = entries.Key(shared, unshared);
    range =
        aligned || shared == 0 ? entries.Handle() : entries.HandleAfter(range);
    const size_t first = pages.size();
    while (ComparePage(file, pages.size(), limit) <= 0) {
      if (pages.size() - first == kPagesPerBlockMax) return std::nullopt;
      pages.push_back(range);
    }
  }
  if (!entries.ok() || pages.empty()) return std::nullopt;
  pages.shrink_to_fit();
  return pages;
}

std::optional<absl::string_view> FindPage(absl::string_view block,
                                          uint64_t file, uint32_t page) {
  for (Decoder entries(EntriesOf(block)); entries.more();) {
    const uint64_t shared = entries.Varint();
    const uint64_t unshared = entries.Varint();
    const uint64_t value_bytes = entries.Varint();
    const absl::string_view key = entries.Key(shared, unshared);
    const absl::string_view value = entries.Bytes(value_bytes);
    if (entries.ok() && ComparePage(file, page, key) == 0) return value;
  }
  return std::nullopt;
}

}  // namespace paramo::sst
