// JSON for output. The nlohmann library writes it. This wrapper keeps that
// library's header, which takes seconds to compile, in one source file.
#pragma once

#include <concepts>
#include <cstdint>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "absl/strings/string_view.h"

namespace paramo {

// A JSON value. The members of an object keep the order of their insertion.
class JsonValue {
 public:
  using Member = std::pair<std::string, JsonValue>;

  JsonValue();  // null
  JsonValue(bool value);
  JsonValue(int64_t value);
  JsonValue(uint64_t value);
  template <std::signed_integral T>
  JsonValue(T value) : JsonValue(static_cast<int64_t>(value)) {}
  template <std::unsigned_integral T>
  JsonValue(T value) : JsonValue(static_cast<uint64_t>(value)) {}
  // A whole number has no decimal point. A NaN or an infinity becomes null.
  JsonValue(double value);
  JsonValue(absl::string_view text);
  JsonValue(const std::string& text) : JsonValue(absl::string_view(text)) {}
  JsonValue(const char* text) : JsonValue(absl::string_view(text)) {}
  JsonValue(const JsonValue& other);
  JsonValue& operator=(const JsonValue& other);
  ~JsonValue();

  static JsonValue Object(const std::vector<Member>& members = {});
  static JsonValue Array();
  template <typename Range>
  static JsonValue Array(const Range& items) {
    JsonValue array = Array();
    for (const auto& item : items) array.Append(item);
    return array;
  }

  // Adds or replaces a member. Requires an object.
  void Set(const std::string& key, const JsonValue& value);
  // Requires an array.
  void Append(const JsonValue& item);

  bool is_null() const;
  // Returns one line of ASCII, so that no name can control a terminal. Bytes
  // that are not UTF-8 become U+FFFD. A space follows each colon and comma,
  // which users' scripts expect.
  std::string Dump() const;
  // The same without those spaces.
  std::string DumpCompact() const;

 private:
  struct Impl;
  std::unique_ptr<Impl> impl_;
};

// Returns `text` as a quoted JSON string in UTF-8, which YAML reads too. Bytes
// that are not UTF-8 become U+FFFD.
std::string JsonString(absl::string_view text);

// Returns the shortest decimal that reads back as `value`, or null if `value`
// is not finite. Scores use it, because the library takes 2.7 times as long.
std::string JsonNumber(double value);

}  // namespace paramo
