#include "common/config/json.h"

#include <charconv>
#include <cmath>

#include "absl/strings/str_replace.h"
#include "common/base/check.h"
#include "nlohmann/json.hpp"

namespace paramo {
namespace {

using Json = nlohmann::ordered_json;

std::string Write(const Json& json, int indent, bool ensure_ascii) {
  return json.dump(indent, ' ', ensure_ascii, Json::error_handler_t::replace);
}

Json NumberOf(double value) {
  if (!std::isfinite(value)) return nullptr;
  // Beyond 2^53, the digits of an integer would claim too much precision.
  const bool is_whole = std::abs(value) <= 0x1p53 && std::trunc(value) == value;
  return is_whole ? Json(static_cast<int64_t>(value)) : Json(value);
}

}  // namespace

struct JsonValue::Impl {
  Json json;
};

JsonValue::JsonValue() : impl_(std::make_unique<Impl>()) {}
JsonValue::JsonValue(bool value) : JsonValue() { impl_->json = value; }
JsonValue::JsonValue(int64_t value) : JsonValue() { impl_->json = value; }
JsonValue::JsonValue(uint64_t value) : JsonValue() { impl_->json = value; }

JsonValue::JsonValue(double value) : JsonValue() {
  impl_->json = NumberOf(value);
}

JsonValue::JsonValue(absl::string_view text) : JsonValue() {
  impl_->json = std::string(text);
}

JsonValue::JsonValue(const JsonValue& other)
    : impl_(std::make_unique<Impl>(*other.impl_)) {}

JsonValue& JsonValue::operator=(const JsonValue& other) {
  if (this != &other) *impl_ = *other.impl_;
  return *this;
}

JsonValue::~JsonValue() = default;

JsonValue JsonValue::Object(const std::vector<Member>& members) {
  JsonValue object;
  object.impl_->json = Json::object();
  for (const auto& [key, value] : members) object.Set(key, value);
  return object;
}

JsonValue JsonValue::Array() {
  JsonValue array;
  array.impl_->json = Json::array();
  return array;
}

void JsonValue::Set(const std::string& key, const JsonValue& value) {
  PARAMO_CHECK(impl_->json.is_object());
  impl_->json[key] = value.impl_->json;
}

void JsonValue::Append(const JsonValue& item) {
  PARAMO_CHECK(impl_->json.is_array());
  impl_->json.push_back(item.impl_->json);
}

bool JsonValue::is_null() const { return impl_->json.is_null(); }

// The library escapes the line breaks within strings.
std::string JsonValue::Dump() const {
  return absl::StrReplaceAll(
      Write(impl_->json, /*indent=*/0, /*ensure_ascii=*/true),
      {{",\n", ", "}, {"\n", ""}});
}

std::string JsonValue::DumpCompact() const {
  return Write(impl_->json, /*indent=*/-1, /*ensure_ascii=*/true);
}

std::string JsonString(absl::string_view text) {
  return Write(std::string(text), /*indent=*/-1, /*ensure_ascii=*/false);
}

std::string JsonNumber(double value) {
  if (!std::isfinite(value)) return "null";
  char digits[32];
  auto end = std::to_chars(digits, digits + sizeof digits, value).ptr;
  return std::string(digits, end);
}

}  // namespace paramo
