#include "common/wire/bundle.h"

#include <algorithm>

#include "absl/container/inlined_vector.h"
#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/wire/form.h"

namespace paramo::wire {
namespace {

constexpr uint32_t kPartFlags = kFlagWithPulled | kFlagInitial;

using Directory = absl::InlinedVector<BundleEntry, 64>;

absl::Status Malformed(absl::string_view why) {
  return absl::InvalidArgumentError(
      absl::StrCat("malformed bundle: ", why, "; see docs/formats/wire.md"));
}

bool IsReturnedOnly(const BundleEntry& entry) {
  return (entry.flags & kPartReturnedOnly) != 0;
}

absl::Status ReadDirectory(const Rope& rope, const SectionView& section,
                           Directory& entries) {
  uint64_t count = 0;
  if (section.keys.size >= sizeof(count)) {
    rope.Copy(section.keys.offset, sizeof(count), &count);
  }
  if (count == 0 || count > kBundlePartsMax ||
      DirectoryBytes(count) > section.keys.size) {
    return Malformed(
        absl::StrCat("its key block must begin with a directory "
                     "of 1 to ",
                     kBundlePartsMax, " parts"));
  }
  entries.resize(count);
  rope.Copy(section.keys.offset + DirectoryBytes(0),
            count * sizeof(BundleEntry), entries.data());
  uint64_t key_bytes = DirectoryBytes(count);
  uint64_t value_bytes = 0;
  for (const BundleEntry& entry : entries) {
    if (entry.keys == 0) return Malformed("a part has no keys");
    if (Form(entry.codec).has(Form::kAssign | Form::kDelete)) {
      return Malformed("an assign or delete needs a section of its own");
    }
    if ((entry.flags & ~(kPartFlags | kPartReturnedOnly)) != 0 ||
        entry.reserved != 0) {
      return Malformed("a part has an unknown flag");
    }
    if (IsReturnedOnly(entry) && entry.value_bytes != 0) {
      return Malformed("a part that is only returned has values");
    }
    key_bytes += uint64_t{entry.keys} * sizeof(Key);
    value_bytes += entry.value_bytes;
  }
  if (IsReturnedOnly(entries.front()) ||
      !std::ranges::is_sorted(entries, {}, IsReturnedOnly)) {
    return Malformed("parts that are only returned must follow the others");
  }
  if (key_bytes != section.keys.size || value_bytes != section.values.size) {
    return Malformed(absl::StrCat("the directory describes blocks of ",
                                  key_bytes, " and ", value_bytes,
                                  " bytes, but they have ", section.keys.size,
                                  " and ", section.values.size));
  }
  return absl::OkStatus();
}

}  // namespace

absl::Status ForEachEntry(const Rope& rope, const SectionView& section,
                          absl::FunctionRef<void(const PartView&)> visit) {
  const SectionHeader& header = section.header;
  if (!header.is_bundle()) {
    visit({{.table = header.table,
            .table_version = header.table_version,
            .codec = header.codec,
            .keys = static_cast<uint32_t>(section.keys.size / sizeof(Key)),
            .value_bytes = static_cast<uint32_t>(section.values.size),
            .flags = static_cast<uint8_t>(header.flags & kPartFlags)},
           section.keys,
           section.values});
    return absl::OkStatus();
  }
  Directory entries;
  if (absl::Status read = ReadDirectory(rope, section, entries); !read.ok()) {
    return read;
  }
  size_t keys = section.keys.offset + DirectoryBytes(entries.size());
  size_t values = section.values.offset;
  for (const BundleEntry& entry : entries) {
    const size_t key_bytes = size_t{entry.keys} * sizeof(Key);
    visit({entry, {keys, key_bytes}, {values, entry.value_bytes}});
    keys += key_bytes;
    values += entry.value_bytes;
  }
  return absl::OkStatus();
}

absl::Status ForEachPart(const Rope& rope, const SectionView& section,
                         absl::FunctionRef<void(const PartView&)> visit) {
  return ForEachEntry(rope, section, [&](const PartView& part) {
    if (!IsReturnedOnly(part.entry)) visit(part);
  });
}

}  // namespace paramo::wire
