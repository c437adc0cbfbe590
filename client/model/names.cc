#include "client/model/names.h"

#include <openssl/sha.h>

#include <algorithm>
#include <array>
#include <cstdint>

#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/base/limits.h"

namespace paramo::model {
namespace {

constexpr size_t kStemBytesMax = 80;

bool IsAlphanumeric(char c) {
  return absl::ascii_islower(c) || absl::ascii_isdigit(c);
}

bool IsNameCharacter(char c) {
  return IsAlphanumeric(c) || c == '.' || c == '_' || c == '-';
}

// The first 60 bits of the SHA-256.
uint64_t ComputeDigest(const std::string& text) {
  std::array<unsigned char, SHA256_DIGEST_LENGTH> hash = {};
  SHA256(reinterpret_cast<const unsigned char*>(text.data()), text.size(),
         hash.data());
  uint64_t digest = 0;
  for (size_t i = 0; i < sizeof digest; ++i) digest = digest << 8U | hash[i];
  return digest >> 4U;
}

}  // namespace

bool IsTableName(absl::string_view name) {
  return !name.empty() && name.size() <= kTableNameBytesMax &&
         IsAlphanumeric(name.front()) &&
         std::ranges::all_of(name, IsNameCharacter);
}

std::string TableName(absl::string_view name, absl::string_view suffix) {
  std::string whole = absl::StrCat(name, suffix);
  if (IsTableName(whole)) return whole;
  std::string stem;
  for (const char c : absl::AsciiStrToLower(whole)) {
    const bool continues_utf8 = (static_cast<uint8_t>(c) & 0xC0U) == 0x80U;
    if (continues_utf8 || (stem.empty() && !IsAlphanumeric(c))) continue;
    stem += IsNameCharacter(c) ? c : '_';
  }
  return absl::StrCat(stem.empty() ? "t" : stem.substr(0, kStemBytesMax), "-",
                      absl::Hex(ComputeDigest(whole)));
}

std::string JobName(absl::string_view model) {
  return TableName(model, "-job");
}

std::string Relocation::Resolve(const std::string& stored) const {
  if (name == origin) return stored;
  if (absl::StartsWith(stored, origin + ".")) {
    return name + stored.substr(origin.size());
  }
  if (absl::EndsWith(name, origin)) {  // restored under a prefix
    return absl::StrCat(absl::StripSuffix(name, origin), stored);
  }
  return absl::StrCat(name, ".", stored);
}

}  // namespace paramo::model
