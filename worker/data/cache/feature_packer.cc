#include "worker/data/cache/feature_packer.h"

#include <algorithm>
#include <span>
#include <utility>

#include "common/base/random.h"
#include "common/features/cell_values.h"
#include "common/features/list_cells.h"
#include "common/hash/name_key.h"
#include "common/text/feature_key.h"
#include "worker/data/cache/packed_numbers.h"

namespace paramo {
namespace {

// A category's four-bit tag is kKeyBytes minus its stored length.
constexpr size_t kKeyBytes = sizeof(uint64_t);

uint64_t KeyOfText(uint64_t column_key, absl::string_view text) {
  return column_key + Mix64(NameKey(text));
}

// Writes the text that hashes to `key`, or else the key. Returns the length.
[[gnu::noinline]] size_t PackShortCategory(uint64_t key, uint64_t column_key,
                                           absl::string_view cell, char* out) {
  std::string canonical;
  bool fits = KeyOfText(column_key, cell) == key;
  if (!fits && !cell.empty()) {
    cell = canonical = CanonicalValue(cell);
    fits = cell.size() < kKeyBytes && KeyOfText(column_key, cell) == key;
  }
  if (!fits) {
    packed::Write(key, out);
    return kKeyBytes;
  }
  std::ranges::copy(cell, out);
  return cell.size();
}

// A list starts with twice its length, plus one if the list is text.
void PackList(std::span<const Feature> items, absl::string_view cell,
              char*& out) {
  if (!cell.empty() && cell.size() < items.size() * kKeyBytes) {
    packed::WriteVarint(2 * cell.size() + 1, out);
    out = std::ranges::copy(cell, out).out;
    return;
  }
  packed::WriteVarint(2 * items.size(), out);
  for (const Feature& item : items) packed::Write(item.key, out);
}

char* PackIndexed(std::span<const Feature> features, char* out) {
  for (uint64_t last = 0; const Feature& feature : features) {
    packed::WriteVarint(feature.key - std::exchange(last, feature.key), out);
    char* const form = out++;
    *form = packed::WriteNumber(feature.value, out);
  }
  return out;
}

}  // namespace

FeaturePacker::FeaturePacker(const ExampleFormat& format)
    : format_(format),
      singles_(format.numeric.size() + format.categorical.size()),
      keys_(ComputeColumnKeys(format)) {}

bool FeaturePacker::CanPack(std::span<const Feature> features) const {
  if (keys_.empty()) return true;
  size_t categories = 0;
  for (size_t least = 0; const Feature& feature : features) {
    if (feature.field < least || feature.field >= keys_.size()) return false;
    const bool single = feature.field < singles_;
    categories += single && feature.field >= format_.numeric.size();
    least = feature.field + single;
  }
  return categories == format_.categorical.size();
}

absl::string_view FeaturePacker::Pack(std::span<const Feature> features,
                                      std::span<const absl::string_view> cells,
                                      std::string& buffer) const {
  constexpr size_t kItemBytesMax = packed::kVarintBytesMax + 1 + sizeof(float);
  const size_t bytes_max = (1 + features.size() + keys_.size()) * kItemBytesMax;
  if (buffer.size() < bytes_max) buffer.resize(bytes_max);
  char* out = buffer.data();
  packed::WriteVarint(features.size(), out);
  out = keys_.empty() ? PackIndexed(features, out)
                      : PackColumns(features, cells, out);
  return {buffer.data(), static_cast<size_t>(out - buffer.data())};
}

char* FeaturePacker::PackColumns(std::span<const Feature> features,
                                 std::span<const absl::string_view> cells,
                                 char* out) const {
  const uint32_t numeric = format_.numeric.size();
  const uint32_t singles = singles_;
  char* const tags = out;
  out = std::fill_n(out, (singles + 1) / 2, '\0');
  auto next = features.begin();
  const auto set_tag = [tags](uint32_t field, unsigned tag) {
    tags[field / 2] |= tag << (field % 2 * 4);
  };
  for (; next != features.end() && next->field < numeric; ++next) {
    set_tag(next->field, packed::WriteNumber(next->value, out));
  }
  for (; next != features.end() && next->field < singles; ++next) {
    const auto [key, value, field] = *next;
    if (cells.empty() || cells[field].size() >= kKeyBytes) {
      packed::Write(key, out);
      continue;
    }
    const size_t bytes =
        PackShortCategory(key, keys_[field], cells[field], out);
    set_tag(field, kKeyBytes - bytes);
    out += bytes;
  }
  for (uint32_t field = singles_; field < keys_.size(); ++field) {
    const auto first = next;
    while (next != features.end() && next->field == field) ++next;
    // Parsing a list again in every epoch would be slow.
    const bool as_text = !cells.empty() && !IsListCell(cells[field], format_);
    PackList(std::span(first, next), as_text ? cells[field] : "", out);
  }
  return out;
}

size_t FeaturePacker::CountFeatures(const char* in) {
  return packed::ReadVarint(in);
}

void FeaturePacker::Unpack(const char* in, size_t first,
                           SparseFeatures& out) const {
  auto add = [keys = out.keys.data(), values = out.values.data(),
              fields = out.fields.data(),
              at = first](const Feature& feature) mutable {
    keys[at] = feature.key;
    values[at] = feature.value;
    fields[at++] = feature.field;
  };
  const size_t count = packed::ReadVarint(in);
  if (keys_.empty()) {
    for (uint64_t i = 0, key = 0; i < count; ++i) {
      key += packed::ReadVarint(in);
      const unsigned form = packed::Read<uint8_t>(in);
      add({key, packed::ReadNumber(form, in), 0});
    }
    return;
  }
  const uint32_t numeric = format_.numeric.size();
  const uint32_t singles = singles_;
  const uint64_t* const columns = keys_.data();
  const auto tag = [tags = in](uint32_t field) -> unsigned {
    return tags[field / 2] >> (field % 2 * 4) & 15;
  };
  in += (singles + 1) / 2;
  for (uint32_t field = 0; field < numeric; ++field) {
    if (tag(field) == packed::kAbsent) continue;
    add({columns[field], packed::ReadNumber(tag(field), in), field});
  }
  for (uint32_t field = numeric; field < singles; ++field) {
    const size_t bytes = kKeyBytes - tag(field);
    if (bytes == kKeyBytes) [[likely]] {
      add({packed::Read<uint64_t>(in), 1, field});
    } else {
      add({KeyOfText(columns[field], {in, bytes}), 1, field});
      in += bytes;
    }
  }
  if (singles_ == keys_.size()) return;
  for (const Feature& item : UnpackLists(in, count)) add(item);
}

std::vector<Feature> FeaturePacker::UnpackLists(const char* in,
                                                size_t items_max) const {
  std::vector<Feature> items;
  items.reserve(items_max);
  for (uint32_t field = singles_; field < keys_.size(); ++field) {
    const uint64_t head = packed::ReadVarint(in);
    const size_t length = head / 2;
    if (head % 2 == 1) {
      AppendItems({in, length}, keys_[field], field, format_, items);
      in += length;
      continue;
    }
    for (size_t i = 0; i < length; ++i) {
      items.push_back({packed::Read<uint64_t>(in), 1, field});
    }
  }
  return items;
}

}  // namespace paramo
